"""Builds a node's TLS configuration from its settings, and reports certificates that expire."""

from collections.abc import Iterator
from dataclasses import dataclass

from mufakat_server.common.net.tls import Tls, TlsError, TlsFiles
from mufakat_server.common.settings.config import Settings, SettingsError
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metrics import Metrics

DAY_SECONDS = 86_400
#: `/status` warns when a certificate expires in fewer days than this.
DAYS_LEFT_MIN = 14

logger = get_logger("services.node.encryption")


@dataclass(frozen=True, slots=True)
class Encryption:
    """The TLS configuration of the client and peer listeners. None means that TLS is off."""

    clients: Tls | None = None
    peers: Tls | None = None

    def in_use(self) -> Iterator[tuple[str, Tls]]:
        """Yields the metric label and the configuration of each listener that uses TLS."""
        for name, tls in (("clients", self.clients), ("peers", self.peers)):
            if tls is not None:
                yield name, tls

    def seconds_left(self, now_s: float) -> dict[str, float]:
        """Returns the time until the certificate expires, by listener."""
        return {name: tls.expires_s - now_s for name, tls in self.in_use()}

    def warnings(self, now_s: float, *, is_optional: bool) -> list[str]:
        """Returns warnings about optional TLS and about certificates that expire soon."""
        found = []
        if is_optional:
            found.append(
                "TLS is optional: an attacker on the network can force unencrypted connections; once all nodes and "
                "clients use TLS, unset MUFAKAT_TLS_OPTIONAL"
            )
        for name, left_s in self.seconds_left(now_s).items():
            days = left_s / DAY_SECONDS
            if days < DAYS_LEFT_MIN:
                when = "has expired" if days < 0 else f"expires in {days:.0f} days"
                found.append(f"the certificate for {name} {when}; replace it")
        return found


def encryption(settings: Settings) -> Encryption:
    """Loads the certificates and keys that the settings name.

    Raises:
        SettingsError: a file cannot be used.
    """
    clients = TlsFiles(settings.tls_cert, settings.tls_key, settings.tls_ca)
    peers = TlsFiles(settings.peer_tls_cert, settings.peer_tls_key, settings.peer_tls_ca)
    return Encryption(_tls(clients, "MUFAKAT_TLS_"), _tls(peers, "MUFAKAT_PEER_TLS_", settings.node_id))


def watch_certificates(metrics: Metrics, used: Encryption, now_s: float) -> None:
    """Exports the expiry times of the certificates as a metric, and logs certificates that have expired.

    The node still starts with an expired certificate, because it reloads the files when they are replaced.
    """
    metrics.mufakat_certificate_expires_timestamp_seconds.watch(
        lambda: [((name,), tls.expires_s) for name, tls in used.in_use()]
    )
    for name, tls in used.in_use():
        if tls.expires_s < now_s:
            logger.warning("the certificate has expired; clients and peers will reject this node", listener=name)


def _tls(files: TlsFiles, prefix: str, mutual_name: str = "") -> Tls | None:
    if not files.cert:
        return None
    try:
        return Tls(files, mutual_name=mutual_name)
    except TlsError as error:
        raise SettingsError(prefix + error.file.upper(), str(error)) from error
