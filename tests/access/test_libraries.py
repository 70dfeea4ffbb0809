"""Tests that the libraries that invent their own names work with a token that has prefixes."""

import asyncio
import json
import shutil

import pytest
from taskiq import TaskiqResult

import mufakat
from mufakat.taskiq import MufakatResultBackend
from tests.access.tools import LIMITED, OWN, SECOND
from tests.helpers import eventually
from tests.library.frameworks import celery_runs
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_celery_program_needs_no_name_outside_its_prefix(cluster, tmp_path):
    settings = {
        "broker": f"mufakat://:{LIMITED.secret}@127.0.0.1:{cluster.port('node1')}//",
        "backend": f"redis://:{LIMITED.secret}@127.0.0.1:{redis_ports(cluster)['node1']}/5",
        "options": {"name_prefix": SECOND},
        "backend_options": {"global_keyprefix": SECOND},
    }
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    shutil.copy(celery_runs.PROGRAM, tmp_path / "program.py")

    assert celery_runs.run_everything(tmp_path) == celery_runs.EXPECTED


async def test_taskiq_stores_results_under_its_prefix(site):
    backend = MufakatResultBackend(site.url, token=LIMITED.secret, prefix=SECOND)
    try:
        await backend.set_result("7", TaskiqResult(is_err=False, return_value=42, execution_time=0))

        assert (await backend.get_result("7")).return_value == 42
    finally:
        await backend.shutdown()


async def test_slow_fill_is_awaited_because_the_probe_uses_the_prefix(site, caplog):
    loads, is_probed = [], asyncio.Event()

    async def load(key):
        loads.append(None)
        await is_probed.wait()
        return 1

    async with (
        mufakat.connect(site.url, token=LIMITED.secret) as one,
        mufakat.connect(site.url, token=LIMITED.secret) as two,
    ):
        calls = [asyncio.create_task(each.cache(prefix=SECOND).get_or_set("slow", load)) for each in (one, two)]
        await eventually(lambda: any(OWN in each.cache_breaker._probe_request[1]["key"] for each in (one, two)))
        is_probed.set()

        assert (await asyncio.gather(*calls), len(loads), caplog.messages) == ([1, 1], 1, [])


async def test_cached_function_runs_uncached_only_if_it_needs_a_foreign_key_tag(site):
    runs = []

    async def load(name):
        runs.append(name)

    async with mufakat.connect(site.url, token=LIMITED.secret) as client:
        cache = client.cache(prefix=SECOND)
        generated, written = (cache.cached(key=key, ignore=["runs"])(load) for key in (None, "limited:{name}"))

        for _ in range(2):
            await generated("generated"), await written("written"), await written("not:ordinary")

        assert ["generated", "written", "not:ordinary", "not:ordinary"] == runs
        assert await generated.invalidate("generated")


async def test_token_that_covers_only_the_written_keys_can_invalidate_them(site):
    async def load(owner: str, is_draft: bool): ...

    async with mufakat.connect(site.url, token=LIMITED.secret) as client:
        flagged = client.cache().cached(key=SECOND + "flagged:{owner}:{is_draft}", required=True)(load)
        owned = client.cache().cached(key="{owner}" + SECOND[1:] + "owned", ignore=["is_draft"], required=True)(load)

        for function in flagged, owned:
            await function(SECOND[0], True)
            assert [True, False] == [await function.invalidate(SECOND[0], True) for _ in range(2)]


async def test_foreign_tag_is_reported_and_does_not_turn_the_cache_off(site, caplog):
    async def load(key):
        return 1

    async with mufakat.connect(site.url, token=LIMITED.secret) as client:
        assert await client.cache(prefix=SECOND).get_or_set("tagged", load, tags=["users"]) == 1

        await eventually(lambda: caplog.messages)
        assert "is not cached" in caplog.text and "cannot use `users`" in caplog.text
        assert client.cache_breaker.is_available
