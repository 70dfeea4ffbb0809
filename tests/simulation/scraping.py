"""Reads the metrics of a simulated node."""

from collections.abc import Mapping

import aiohttp
from prometheus_client.parser import text_string_to_metric_families

from mufakat_server.services.simulation.world import World

#: Sample values by metric name and label values.
Told = Mapping[tuple[str, ...], float]


async def scrape(world: World, node: str, query: str = "") -> str:
    async with aiohttp.ClientSession() as session, session.get(f"{world.url(node)}/metrics{query}") as response:
        return await response.text()


def told(text: str) -> Told:
    families = text_string_to_metric_families(text)
    return {(each.name, *each.labels.values()): each.value for family in families for each in family.samples}
