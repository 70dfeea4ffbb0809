"""Reads the metrics, and the labels of those that name a node or a limit."""

import re

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

SERIES = ("node_info", "queue_limited_seconds", "queue_deliverable", "queue_taken_total")


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await reads_metrics(ask)
        await ask("POST /queue/config", queue="exports", concurrency=1)
        await ask("POST /queue/enq_batch", queue="exports", messages=[{"payload": 1}, {"payload": 2}])
        await ask("POST /queue/deq", queue="exports", visibility=3600)
        # This read waits until the node has applied the delivery.
        await ask("GET /queue/stats", queue="exports")
        async with ask.session.get("/metrics") as response:
            page = await response.text()
        for name in SERIES:
            labels = re.findall(rf"^mufakat_{name}{{(.*)}} ", page, re.MULTILINE)
            told(f"mufakat_{name}", [dict(re.findall(r'(\w+)="(.*?)"', each)) for each in sorted(labels)])


async def reads_metrics(ask: Asking) -> None:
    """Records the names and types of the metrics, because alert rules and dashboards depend on them."""
    for query in ([], [("format", "text")], [("format", "openmetrics")], [("queue", "orders"), ("queue", "mail")]):
        async with ask.session.get("/metrics", params=query) as answer:
            lines = (await answer.text()).splitlines()
        told = [line.removeprefix("# TYPE ") for line in lines if line.startswith("# TYPE")]
        what = " ".join(("GET /metrics", *(name for name, _ in query)))
        ask.told(what, {answer.headers["Content-Type"]: told})
    for format in ("application/json", "application/openmetrics-text"):
        async with ask.session.get("/metrics", headers={"Accept": format}) as answer:
            ask.told(f"GET /metrics as {format}", answer.content_type)
    await ask("GET /metrics", format="json", is_of_moment=True)
