"""A fake transport for the tests of peer streams."""

import asyncio
from typing import Any


class Wire(asyncio.Transport):
    """A fake transport that records all written bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.protocol: Any = asyncio.Protocol()
        self.written = b""
        self.closed = False
        self.unsent = 0

    def get_protocol(self) -> Any:
        return self.protocol

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def write(self, data: Any) -> None:
        self.written += data

    def writelines(self, parts: Any) -> None:
        self.written += b"".join(parts)

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    abort = close

    def get_write_buffer_size(self) -> int:
        return self.unsent
