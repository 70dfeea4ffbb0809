"""Who signed a request: AWS's signature version 4, in the header `Authorization`.

An access key is a role, and its secret is a token of that role in the settings. What is signed is the method, the
address, some of the headers and the body, so none of them was changed on the way. A proxy must leave the path and the
`Host` as they are.
"""

import re
from calendar import timegm
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from hmac import compare_digest, digest
from time import strptime
from typing import NamedTuple
from urllib.parse import quote

from multidict import CIMultiDictProxy

from mufakat_server.services.sqs.errors import SqsError

ALGORITHM = "AWS4-HMAC-SHA256"
#: How far the clocks of a client and of a node may be apart.
CLOCKS_APART_SECONDS_MAX = 15 * 60

_PART = re.compile(r"(Credential|SignedHeaders|Signature)=([^\s,]+)")
_MOMENT = "%Y%m%dT%H%M%SZ"


class Signed(NamedTuple):
    """What a signature is of."""

    method: str
    #: As it came: path and query, with their escapes.
    address: str
    headers: CIMultiDictProxy[str]
    body: bytes


def signer(request: Signed, tokens: Sequence[tuple[str, str]], now_s: float) -> str:
    """The role of the token by which a request is signed. `tokens` are those of the settings: role and token.

    Raises:
        SqsError: it is not signed, or by none of them; or long ago.
    """
    authorization = request.headers.get("Authorization", "")
    if not authorization.startswith(ALGORITHM):
        raise SqsError(
            "MissingAuthenticationToken",
            "The request is not signed; give your SDK a role as access key and its token as secret.",
        )
    said: dict[str, str] = dict(_PART.findall(authorization))
    key_id, *scope = said.get("Credential", "").split("/")
    moment = request.headers.get("X-Amz-Date", "")
    signed = said.get("SignedHeaders", "").split(";")
    # Date, region, service, and always the same word. A header that is named often would be read as often.
    is_whole = len(scope) == 4 and "host" in signed and len(set(signed)) == len(signed) and "Signature" in said
    if not is_whole or not authorization.isascii():
        raise _incomplete("Authorization needs Credential, SignedHeaders with host, and Signature.")
    _check_moment(moment, scope[0], now_s)
    secrets = [token for role, token in tokens if role == key_id]
    if not secrets:
        raise SqsError("InvalidClientTokenId", "There is no such access key; it is a role: reader, client or admin.")
    to_sign = "\n".join((ALGORITHM, moment, "/".join(scope), _digest_of(request, signed)))
    if not any(compare_digest(_signature(secret, scope, to_sign), said["Signature"].encode()) for secret in secrets):
        raise SqsError(
            "SignatureDoesNotMatch",
            "The signature is not that of this request; check the secret, and that no proxy changes path or Host.",
        )
    return key_id


def _check_moment(moment: str, day: str, now_s: float) -> None:
    signed_s = _seconds_of(moment)
    if signed_s is None or not moment.startswith(day):
        raise _incomplete("X-Amz-Date must be like 20261221T080000Z, and the credential of that day.")
    if abs(signed_s - now_s) > CLOCKS_APART_SECONDS_MAX:
        raise SqsError("SignatureDoesNotMatch", f"Signature expired: {moment} is too far from the time of this node.")


@lru_cache(maxsize=16)
def _seconds_of(moment: str) -> int | None:
    """Since 1970; None for what is no moment. Many requests are signed in one second."""
    try:
        return timegm(strptime(moment, _MOMENT))
    except ValueError:
        return None


def _incomplete(message: str) -> SqsError:
    return SqsError("IncompleteSignature", message)


def _digest_of(request: Signed, signed: Sequence[str]) -> str:
    """Of the request in its canonical form."""
    path, _, query = request.address.partition("?")
    parameters = sorted(each if "=" in each else f"{each}=" for each in query.split("&") if each)
    canonical = (
        request.method,
        # Escaped once more.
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
