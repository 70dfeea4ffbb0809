"""How the commands reach nodes: with which token, and by TLS where the nodes serve their clients so.

The rule of the file: nobody gets a token whose certificate is not trusted. On this machine no name is asked for: a
certificate seldom has that of the loopback address, and `services.launcher.calls` looks which node answers.

Standard library only, and blocking: the commands send a few small requests, and must start fast.
"""

import functools
import http.client
import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from mufakat_server.common.config import SettingsError, load_settings
from mufakat_server.common.parsers import join_address, parse_address, parse_flag
from mufakat_server.services.launcher.errors import UsageError

#: Names of this machine.
LOOPBACK_HOSTS = frozenset({"127.0.0.1", "localhost", "::1"})
#: What may stand before an address, and whether that asks for TLS.
_SCHEMES = {"https://": True, "http://": False}

#: A change of members may take this long in each group, with a handover of leadership.
CALL_TIMEOUT_SECONDS = 30.0
#: Largest answer that is read.
ANSWER_BYTES_MAX = 4 << 20

#: In the place of a status: nobody answered; the certificate of whoever answered is not trusted.
SILENT, UNTRUSTED = 0, -1


@dataclass(frozen=True, slots=True)
class Access:
    """To nodes of one cluster."""

    #: By which we may ask a node for everything; None where tokens are not in use.
    token: str | None = None
    #: Whether nodes serve their clients by TLS.
    is_encrypted: bool = False
    #: File with the authorities of their certificates; empty: those that the system trusts.
    ca: str = ""
    #: Whether some of them may not do so yet.
    is_tls_optional: bool = False

    @property
    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    def connection(self, host: str, port: int, timeout_seconds: float) -> http.client.HTTPConnection:
        """To be used for one request."""
        plain = http.client.HTTPConnection(host, port, timeout=timeout_seconds)
        if not self.is_encrypted:
            return plain
        context = _trusting(self.ca, host not in LOOPBACK_HOSTS)
        encrypted = http.client.HTTPSConnection(host, port, timeout=timeout_seconds, context=context)
        if self.is_tls_optional:
            try:
                encrypted.connect()
            except ssl.SSLError:
                return plain
            except OSError:
                # The request will say so.
                encrypted.close()
        return encrypted


#: To whoever tells everybody.
PUBLIC = Access()


def call(
    address: tuple[str, int],
    path: str,
    body: Any = None,
    *,
    access: Access = PUBLIC,
    timeout_seconds: float = CALL_TIMEOUT_SECONDS,
) -> tuple[int, dict[str, Any]]:
    """One request, a POST if there is a body: the status, or `SILENT` or `UNTRUSTED`; and the answer, which is empty
    if it is no JSON object."""
    connection = access.connection(*address, timeout_seconds)
    method, content = ("GET", None) if body is None else ("POST", json.dumps(body))
    try:
        connection.request(method, path, content, {**access.headers, "Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read(ANSWER_BYTES_MAX)
    except ssl.SSLCertVerificationError:
        return UNTRUSTED, {}
    except (OSError, http.client.HTTPException, ValueError):
        # ValueError: a host name that cannot be looked up.
        return SILENT, {}
    finally:
        connection.close()
    try:
        answer = json.loads(text)
    except ValueError:
        answer = None
    return response.status, answer if isinstance(answer, dict) else {}


def access(settings: Mapping[str, str]) -> Access:
    """What these variables say: those of a cluster, or the environment if we ask a node of any cluster."""
    text = settings.get("MUFAKAT_AUTH_TOKENS", "")
    try:
        tokens = load_settings({"MUFAKAT_AUTH_TOKENS": text}).auth_tokens
    except SettingsError as error:
        raise UsageError(f"{error}.") from error
    token = next((token for role, token in tokens if role == "admin"), None)
    is_encrypted, ca = bool(settings.get("MUFAKAT_TLS_CERT")), settings.get("MUFAKAT_TLS_CA", "")
    return Access(token, is_encrypted, ca, parse_flag(settings.get("MUFAKAT_TLS_OPTIONAL") or "false"))


def address_of(text: str) -> tuple[str, int]:
    """Host and port from what somebody typed, also `[::1]:8000`."""
    try:
        return parse_address(text)
    except ValueError:
        raise UsageError(
            f"`{text}` is no address; write it as HOST:PORT, such as 127.0.0.1:8000 or [::1]:8000."
        ) from None


def own_address(environ: Mapping[str, str]) -> str:
    """HOST:PORT at which clients reach the node that has these settings. Raises: UsageError."""
    try:
        settings = load_settings(environ)
    except SettingsError as error:
        raise UsageError(f"{error}.") from error
    if not environ.get("MUFAKAT_CLUSTER", "").strip() and settings.listen_host not in ("0.0.0.0", "::"):
        # A node alone, which nobody has told its own address.
        return join_address(settings.listen_host, settings.client_port)
    return settings.address_of(settings.node_id)


def access_to(text: str, environ: Mapping[str, str]) -> tuple[tuple[str, int], Access]:
    """The address of a node of any cluster, from what somebody typed, and how it is reached: by TLS where it begins
    with `https://`, or says nothing and authorities are named."""
    found = access(environ)
    for scheme, is_encrypted in _SCHEMES.items():
        if text.startswith(scheme):
            return address_of(text.removeprefix(scheme).rstrip("/")), replace(found, is_encrypted=is_encrypted)
    return address_of(text), replace(found, is_encrypted=found.is_encrypted or bool(found.ca))


@functools.cache
def _trusting(ca: str, is_name_checked: bool) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=ca or None)
    except OSError as error:
        raise UsageError(f"MUFAKAT_TLS_CA: {ca} cannot be read, or has no certificate in PEM form.") from error
    if ca:
        # As in `common.tls`.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = is_name_checked
    return context
