"""Helpers that call operations without a server. The test decides when the client disconnects."""

from typing import Any

from mufakat_server.services.base.api.call import Call


class FakeCall(Call):
    """A request without a connection. Set `gone` to simulate a disconnected client."""

    def __init__(self, key: str | None = None, host: Any = None, group: str = "") -> None:
        super().__init__(host, group)
        self._key = key
        self.gone = False

    @property
    def given_key(self) -> str | None:
        return self._key

    @property
    def asked_from(self) -> str | None:
        return "127.0.0.1"

    def is_disconnected(self) -> bool:
        return self.gone
