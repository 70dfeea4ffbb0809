"""TLS helpers for tests: certificate files and a TLS server."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import trustme
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from mufakat_server.common.net.client_limits import Limits
from mufakat_server.common.net.listener import ListenerRunner
from mufakat_server.common.net.tls import Tls, TlsFiles
from mufakat_server.common.net.tls_site import TlsSite


class Authority:
    """A test certificate authority that writes its files into `folder`."""

    def __init__(self, folder: Path, trusted: trustme.CA | None = None) -> None:
        self.folder = folder
        self.ca = str(folder / "ca.pem")
        self._trusted = trusted or trustme.CA()
        folder.mkdir(exist_ok=True)
        self._trusted.cert_pem.write_to_path(self.ca)

    def issue(self, *names: str, file: str = "node", **options: Any) -> TlsFiles:
        """Issues a certificate for `names`. Writes `file`.pem and `file`.key, replacing existing files."""
        made = self._trusted.issue_cert(*names, **options)
        files = TlsFiles(str(self.folder / f"{file}.pem"), str(self.folder / f"{file}.key"), self.ca)
        made.private_key_pem.write_to_path(files.key)
        Path(files.cert).write_bytes(b"".join(each.bytes() for each in made.cert_chain_pems))
        return files

    def intermediate(self, folder: Path) -> Authority:
        """Returns an authority that this one has signed. Its CA file has only its own certificate."""
        return Authority(folder, self._trusted.create_child_ca())

    def forget_key_usage(self) -> None:
        """Rewrites the CA certificate without the key usage extension, as `openssl req -x509` creates it."""
        self._sign_again(without=x509.KeyUsage)

    def expire_at(self, end: datetime) -> None:
        """Rewrites the CA certificate with another expiry. Its key stays the same."""
        self._sign_again(end=end)

    def _sign_again(self, *, without: Any = (), end: datetime | None = None) -> None:
        made = x509.load_pem_x509_certificate(self._trusted.cert_pem.bytes())
        again = x509.CertificateBuilder().subject_name(made.subject).issuer_name(made.issuer)
        again = again.public_key(made.public_key()).serial_number(made.serial_number)
        again = again.not_valid_before(made.not_valid_before_utc).not_valid_after(end or made.not_valid_after_utc)
        for each in made.extensions:
            if not isinstance(each.value, without):
                again = again.add_extension(each.value, each.critical)
        key: Any = load_pem_private_key(self._trusted.private_key_pem.bytes(), None)
        Path(self.ca).write_bytes(again.sign(key, SHA256()).public_bytes(Encoding.PEM))


def environ_of(files: TlsFiles, prefix: str = "MUFAKAT_TLS_") -> Mapping[str, str]:
    """Returns the environment variables that configure these files."""
    return {f"{prefix}CERT": files.cert, f"{prefix}KEY": files.key, f"{prefix}CA": files.ca}


@asynccontextmanager
async def serving_tls(
    app: web.Application, tls: Tls, *, refused: list[str] | None = None, is_plain_served: bool = False, **limits: Any
) -> AsyncIterator[int]:
    """Serves `app` with TLS and yields the port. `limits` configures the listener, and `refused` collects the
    reasons for its rejections."""
    bounds = Limits(**{"connections_max": 100, "connections_per_address_max": 100, **limits})
    runner = ListenerRunner(app, bounds, count_refused=([] if refused is None else refused).append)
    await runner.setup()
    await TlsSite(runner, "127.0.0.1", 0, tls, backlog=2, is_plain_served=is_plain_served).start()
    try:
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()
