"""Tests the verification of AWS Signature Version 4 with requests that botocore signs."""

from datetime import UTC, datetime
from urllib.parse import urlsplit

import pytest
from botocore.auth import SigV4Auth
from botocore.credentials import Credentials
from multidict import CIMultiDict, CIMultiDictProxy

from mufakat_server.common.settings.tokens import parse_tokens
from mufakat_server.services.protocols.sqs.errors import SqsError
from mufakat_server.services.protocols.sqs.signatures import CLOCKS_APART_SECONDS_MAX, Signed, signer
from tests.services.protocols.sqs.requests import ADDRESS, serialized

TOKENS = parse_tokens("client:token-of-client,client name=orders token=next-token-of-client,admin:token-of-admin")
NOW_S = 1_797_840_000


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Fixes the time at which botocore signs."""
    moment = datetime.fromtimestamp(NOW_S, UTC)
    monkeypatch.setattr("botocore.auth.get_current_datetime", lambda *_, **__: moment)


def signed(role="client", token="token-of-client", path="/", **changed):
    request = serialized("ListQueues", ADDRESS + path, QueueNamePrefix="a  b")
    request.headers["Odd"] = "  two   spaces "
    SigV4Auth(Credentials(role, token), "sqs", "eu-central-1").add_auth(request)
    url = urlsplit(request.url)
    headers = CIMultiDict({"Host": url.netloc, **dict(request.headers.items()), **changed.pop("headers", {})})
    made = Signed("POST", url.path + (url.query and f"?{url.query}"), CIMultiDictProxy(headers), request.body)
    return made._replace(**changed)


def authorization():
    return signed().headers["Authorization"]


def authorized(header):
    return signed(headers={"Authorization": header})


@pytest.mark.parametrize("token", TOKENS, ids=lambda token: token.name)
@pytest.mark.parametrize("path", ["/", "/000000000000/a%20b%2Fc~", "/?b=2&a=1&c"])
def test_valid_signature_returns_the_token(token, path):
    """Several tokens may have the same role, for example during a token rotation."""
    assert signer(signed(token.role, token.secret, path), TOKENS, NOW_S) is token
    assert signer(signed(token.name, token.secret, path), TOKENS, NOW_S) is token


@pytest.mark.parametrize("name", ["client-2", "client-37"])
def test_any_default_name_of_the_role_is_accepted(name):
    """The token may have had this name before other tokens were revoked."""
    assert [signer(signed(name, token.secret), TOKENS, NOW_S) for token in TOKENS[:2]] == [*TOKENS[:2]]


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (lambda: signed("admin-2"), "SignatureDoesNotMatch"),
        (lambda: signed("client-two"), "InvalidClientTokenId"),
        (lambda: signed(token="another-token"), "SignatureDoesNotMatch"),
        (lambda: signed(token="token-of-admin"), "SignatureDoesNotMatch"),
        (lambda: signed(body=b"{}"), "SignatureDoesNotMatch"),
        (lambda: signed(address="/other"), "SignatureDoesNotMatch"),
        (lambda: signed(address="/?a=1"), "SignatureDoesNotMatch"),
        (lambda: signed(address="/\udcff"), "SignatureDoesNotMatch"),
        (lambda: signed(method="GET"), "SignatureDoesNotMatch"),
        (lambda: signed(headers={"Host": "elsewhere"}), "SignatureDoesNotMatch"),
        (lambda: signed(headers={"X-Amz-Target": "AmazonSQS.DeleteQueue"}), "SignatureDoesNotMatch"),
        (lambda: signed(role="AKIAIOSFODNN7EXAMPLE"), "InvalidClientTokenId"),
        (lambda: signed(role=""), "InvalidClientTokenId"),
        (lambda: signed(headers={"X-Amz-Date": "today"}), "IncompleteSignature"),
        (lambda: signed(headers={"X-Amz-Date": "20200101T000000Z"}), "IncompleteSignature"),
        (lambda: authorized("AWS4-HMAC-SHA256"), "IncompleteSignature"),
        (lambda: authorized("AWS4-HMAC-SHA256 Credential=client/1/2/3/4, Signature=\u00e9"), "IncompleteSignature"),
        # A repeated header name is rejected, because each repetition would hash the whole header again.
        (lambda: authorized(authorization().replace("host", "host;a;a")), "IncompleteSignature"),
        (lambda: authorized(f"{authorization()}\udcff"), "IncompleteSignature"),
        (lambda: authorized("Basic YTpi"), "MissingAuthenticationToken"),
        (lambda: authorized(""), "MissingAuthenticationToken"),
    ],
)
def test_modified_or_malformed_request_is_rejected(request_, code):
    with pytest.raises(SqsError) as refused:
        signer(request_(), TOKENS, NOW_S)

    assert refused.value.code == code
    assert "token-of" not in refused.value.message


@pytest.mark.parametrize("sign", [-1, 1])
def test_clock_skew_of_up_to_15_minutes_is_accepted(sign):
    request = signed()

    assert signer(request, TOKENS, NOW_S + sign * CLOCKS_APART_SECONDS_MAX) is TOKENS[0]
    with pytest.raises(SqsError, match="SignatureDoesNotMatch: Signature expired"):
        signer(request, TOKENS, NOW_S + sign * (CLOCKS_APART_SECONDS_MAX + 1))
