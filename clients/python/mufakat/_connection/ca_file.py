"""Follows the changes of a CA file, so that a running client still connects after the cluster's CA is replaced."""

import logging
import os
import ssl
from pathlib import Path

#: Environment variable with the path of the CA file. The `ca` argument overrides it.
CA_VARIABLE = "MUFAKAT_TLS_CA"

logger: logging.Logger = logging.getLogger("mufakat")


class CaFile:
    """The CAs in a PEM file. Any thread may use it. The constructor raises `OSError` if the file is unusable."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        # The program may change its directory. Links stay unresolved, because Kubernetes replaces them.
        self._path = Path(path).absolute()
        #: The state of the file and its context. One attribute holds both, so that threads need no lock.
        self._loaded = self._state(), self._load()
        self._has_warned = False

    def context(self) -> ssl.SSLContext:
        """Returns the context for a new connection. Keeps the previous CAs while the file is unusable.

        Raises:
            OSError: neither the file nor the previous context is usable.
        """
        if not isinstance(self._loaded[1], ssl.SSLContext):
            # gevent has replaced the class. aiohttp verifies no certificate with a context of the previous class.
            self._loaded = self._state(), self._load()
        try:
            # The state is read before the content, so that a concurrent write counts as another change.
            if (state := self._state()) != self._loaded[0]:
                self._loaded = state, self._load()
            self._has_warned = False
        except OSError as error:
            if not self._has_warned:
                logger.warning("%s cannot be used, so its previous CAs stay trusted: %s", self._path, _why(error))
            self._has_warned = True
        return self._loaded[1]

    def _state(self) -> tuple[int, ...]:
        found = self._path.stat()
        return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns

    def _load(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self._path)
        # The default strict mode rejects a CA made by `openssl req -x509`, which lacks a key usage.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


def ca_file_of(ca: str | os.PathLike[str] | None) -> CaFile | None:
    """Loads the file in `ca` or `CA_VARIABLE`. None means that the system's CAs apply.

    Raises:
        ValueError: the file cannot be read or contains no certificate.
    """
    path = ca or os.environ.get(CA_VARIABLE)
    if not path:
        return None
    try:
        return CaFile(path)
    except OSError as error:
        named = "`ca`" if ca else CA_VARIABLE
        raise ValueError(f"{named} is set to {os.fspath(path)}, which cannot be used: {_why(error)}.") from None


def _why(error: OSError) -> str | None:
    return "no certificate found" if isinstance(error, ssl.SSLError) else error.strerror
