"""Explains why a connection to a running peer failed, for the log, `/status` and `mufakat restart`."""

import ssl

import aiohttp

from .tls import certificate_problem

WRONG_SECRET = (
    "the cluster secret is rejected; give all nodes the same MUFAKAT_CLUSTER_SECRET, and restart those that differ"
)
MIXED_TLS = (
    "only one side uses TLS; set MUFAKAT_PEER_TLS_CERT on all nodes or on none, or migrate with "
    "MUFAKAT_TLS_OPTIONAL=true"
)
OWN_CERTIFICATE = (
    "the peer disconnects after the TLS handshake, so it probably rejects the caller's certificate; check that "
    "certificate's expiry, and the peer's MUFAKAT_PEER_TLS_CA"
)


def refusal_of(error: Exception, *, is_encrypted: bool) -> str:
    """Returns the cause and the fix if the secret or TLS is at fault. Otherwise returns an empty string."""
    if is_wrong_scheme(error, is_encrypted=is_encrypted):
        return MIXED_TLS
    if isinstance(error, aiohttp.ClientResponseError):
        return WRONG_SECRET if error.status == 401 else ""
    if isinstance(error, aiohttp.ClientConnectorError):
        return handshake_refusal(error.os_error)
    # In TLS 1.3, the client's handshake ends before the server checks the client's certificate.
    is_cut = isinstance(error, aiohttp.ServerDisconnectedError | aiohttp.ClientOSError)
    return OWN_CERTIFICATE if is_encrypted and is_cut else ""


def is_wrong_scheme(error: Exception, *, is_encrypted: bool) -> bool:
    """Returns True if the error shows that only one side uses TLS."""
    if isinstance(error, aiohttp.ClientResponseError):
        # A TLS port responds to plain HTTP with 400.
        return error.status == 400 and not is_encrypted
    return isinstance(error, aiohttp.ClientConnectorError) and _is_plain_peer(error.os_error)


def handshake_refusal(error: Exception) -> str:
    """Explains an error from the TLS handshake. Returns an empty string for any other error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the peer's certificate is not trusted: {certificate_problem(error, 'MUFAKAT_PEER_TLS_CA')}"
    if not isinstance(error, ssl.SSLError):
        return ""
    return MIXED_TLS if _is_plain_peer(error) else f"the TLS handshake fails: {error}"


def _is_plain_peer(error: Exception) -> bool:
    return isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
