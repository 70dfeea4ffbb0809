"""TLS of a node: made of its settings at its start, and of new files as they come."""

from collections.abc import Iterator
from dataclasses import dataclass

from mufakat_server.common.config import Settings, SettingsError
from mufakat_server.common.logs import get_logger
from mufakat_server.common.metrics import Metrics
from mufakat_server.common.tls import Tls, TlsError, TlsFiles

DAY_SECONDS = 86_400
#: From so many days before its end on, an operator is told of a certificate.
DAYS_LEFT_MIN = 14

logger = get_logger("services.node.encryption")


@dataclass(frozen=True, slots=True)
class Encryption:
    """What a node speaks TLS with; None: it does not."""

    clients: Tls | None = None
    peers: Tls | None = None

    def in_use(self) -> Iterator[tuple[str, Tls]]:
        """By who is served, as metrics call them."""
        for name, tls in (("clients", self.clients), ("peers", self.peers)):
            if tls is not None:
                yield name, tls

    def seconds_left(self, now_s: float) -> dict[str, float]:
        """Until the certificates end, by who is served."""
        return {name: tls.expires_s - now_s for name, tls in self.in_use()}

    def warnings(self, now_s: float, *, is_optional: bool) -> list[str]:
        """What an operator should know."""
        found = []
        if is_optional:
            found.append(
                "TLS is optional: somebody on the way can make both sides do without it; once all nodes and clients "
                "speak it, take MUFAKAT_TLS_OPTIONAL away"
            )
        for name, left_s in self.seconds_left(now_s).items():
            days = left_s / DAY_SECONDS
            if days < DAYS_LEFT_MIN:
                when = "has ended" if days < 0 else f"ends in {days:.0f} days"
                found.append(f"the certificate for {name} {when}; put a new one in its place")
        return found


def encryption(settings: Settings) -> Encryption:
    """What these settings ask for.

    Raises:
        SettingsError: a file cannot be used.
    """
    clients = TlsFiles(settings.tls_cert, settings.tls_key, settings.tls_ca)
    peers = TlsFiles(settings.peer_tls_cert, settings.peer_tls_key, settings.peer_tls_ca)
    return Encryption(_tls(clients, "MUFAKAT_TLS_"), _tls(peers, "MUFAKAT_PEER_TLS_", settings.node_id))


def watch_certificates(metrics: Metrics, used: Encryption, now_s: float) -> None:
    """Let the metrics say when certificates end; tell of those that have ended already. A node runs with them: it
    takes new ones as soon as they are there."""
    metrics.mufakat_certificate_expires_timestamp_seconds.watch(
        lambda: [((name,), tls.expires_s) for name, tls in used.in_use()]
    )
    for name, tls in used.in_use():
        if tls.expires_s < now_s:
            logger.warning("the certificate has ended; whoever looks at it refuses this node", listener=name)


def _tls(files: TlsFiles, prefix: str, mutual_name: str = "") -> Tls | None:
    if not files.cert:
        return None
    try:
        return Tls(files, mutual_name=mutual_name)
    except TlsError as error:
        raise SettingsError(prefix + error.file.upper(), str(error)) from error
