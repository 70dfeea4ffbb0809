"""Verifies AWS Signature Version 4 in the `Authorization` header.

Clients sign with one of the cluster's access tokens. The AWS access key is the token's role or name, and the AWS
secret key is the token's secret. A default name such as `client-2` counts as its role, because it changes when
another token is revoked. A proxy must not change the path or `Host`, because the signature covers them.
"""

import re
from calendar import timegm
from collections.abc import Iterable, Sequence
from functools import lru_cache
from hashlib import sha256
from hmac import compare_digest, digest
from time import strptime
from typing import NamedTuple
from urllib.parse import quote

from multidict import CIMultiDictProxy

from mufakat_server.common.settings.tokens import Token

from .errors import SqsError

ALGORITHM = "AWS4-HMAC-SHA256"
#: Maximum difference between the clocks of a client and a node.
CLOCKS_APART_SECONDS_MAX = 15 * 60

_PART = re.compile(r"(Credential|SignedHeaders|Signature)=([^\s,]+)")
_MOMENT = "%Y%m%dT%H%M%SZ"


class Signed(NamedTuple):
    method: str
    #: The raw path and query, with their escapes.
    address: str
    headers: CIMultiDictProxy[str]
    body: bytes


def signer(request: Signed, tokens: Iterable[Token], now_s: float) -> Token:
    """Returns the token that signed the request.

    Raises:
        SqsError: the signature is missing, invalid or expired.
    """
    authorization = request.headers.get("Authorization", "")
    if not authorization.startswith(ALGORITHM):
        raise SqsError(
            "MissingAuthenticationToken",
            "The request is not signed; in your SDK, use a role as the access key and its token as the secret key.",
        )
    parts: dict[str, str] = dict(_PART.findall(authorization))
    key_id, *scope = parts.get("Credential", "").split("/")
    moment = request.headers.get("X-Amz-Date", "")
    signed = parts.get("SignedHeaders", "").split(";")
    # `scope` is [date, region, service, "aws4_request"]. Reject a header name that is listed twice in `signed`,
    # because each repetition would make the node hash that header again.
    is_whole = len(scope) == 4 and "host" in signed and len(set(signed)) == len(signed) and "Signature" in parts
    if not is_whole or not authorization.isascii():
        raise _incomplete("Authorization needs Credential, SignedHeaders with host, and Signature.")
    _check_moment(moment, scope[0], now_s)
    candidates = [token for token in tokens if token.is_named_by(key_id)]
    if not candidates:
        advice = "use your token's name, or its role: reader, client or admin"
        raise SqsError("InvalidClientTokenId", f"Unknown access key; {advice}.")
    to_sign = "\n".join((ALGORITHM, moment, "/".join(scope), _digest_of(request, signed)))
    for token in candidates:
        if compare_digest(_signature(token.secret, scope, to_sign), parts["Signature"].encode()):
            return token
    raise SqsError(
        "SignatureDoesNotMatch",
        "The signature does not match; check the secret key, and that no proxy changes the path or Host header.",
    )


def _check_moment(moment: str, day: str, now_s: float) -> None:
    signed_s = _seconds_of(moment)
    if signed_s is None or not moment.startswith(day):
        raise _incomplete("X-Amz-Date must look like 20261221T080000Z and match the date in the credential.")
    if abs(signed_s - now_s) > CLOCKS_APART_SECONDS_MAX:
        message = f"Signature expired: {moment} is too far from the time of this node; check both clocks."
        raise SqsError("SignatureDoesNotMatch", message)


@lru_cache(maxsize=16)
def _seconds_of(moment: str) -> int | None:
    """Parses `X-Amz-Date` to Unix time, or returns None. Cached, because many requests have the same date."""
    try:
        return timegm(strptime(moment, _MOMENT))
    except ValueError:
        return None


def _incomplete(message: str) -> SqsError:
    return SqsError("IncompleteSignature", message)


def _digest_of(request: Signed, signed: Sequence[str]) -> str:
    """Returns the hash of the canonical request."""
    path, _, query = request.address.partition("?")
    parameters = sorted(each if "=" in each else f"{each}=" for each in query.split("&") if each)
    canonical = (
        request.method,
        # Signature Version 4 requires the path to be percent-encoded twice. `path` is already encoded once.
        quote(path, safe="/~", errors="surrogateescape"),
        "&".join(parameters),
        *(f"{name}:{','.join(map(_trimmed, request.headers.getall(name, ())))}" for name in signed),
        "",
        ";".join(signed),
        sha256(request.body).hexdigest(),
    )
    return sha256("\n".join(canonical).encode("utf-8", "surrogateescape")).hexdigest()


def _trimmed(value: str) -> str:
    return " ".join(value.split())


def _signature(secret: str, scope: Sequence[str], text: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in (*scope, text):
        key = digest(key, part.encode(), "sha256")
    return key.hex().encode()
