"""Re-exports two functions of `common.net.http_connection` for `services.protocols.sqs.route`."""

from .http_connection import note_token, usage_of

__all__ = ["note_token", "usage_of"]
