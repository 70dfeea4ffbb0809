"""Posts changes with idempotency keys."""

from typing import Any
from uuid import uuid4

from tests.chaos.protocols import Poster


class KeyedPoster(Poster):
    async def change(self, path: str, **body: Any) -> Any:
        """All retries have the same key, so the change takes effect at most once."""
        return await self.post(path, body, {"Idempotency-Key": f"~auto.{uuid4()}"}, body.get("wait", 0))
