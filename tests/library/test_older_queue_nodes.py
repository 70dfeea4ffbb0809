"""Tests that a list of queues works while nodes accept only one queue in a request."""

import asyncio
from collections import Counter
from contextlib import aclosing

import pytest

import mufakat
from mufakat._connection.link import Answer, Ended
from mufakat._connection.websocket import WebSocketEvents, WebSocketLink
from mufakat._consuming.older_nodes import NOT_UPGRADED, PERIODS, SHORT_POLL_SECONDS, SHORT_POLLS_MAX
from mufakat_server.raft.errors import NotKnownToAll
from mufakat_server.services.base.api.errors import from_raft
from tests.helpers import WITHIN_SECONDS
from tests.library.queue_tools import simulated
from tests.library.scripted import concurrently, given, scripted
from tests.released.checkout import released_node

OLD_NODE = Answer(400, {"reason": "bad_request", "detail": "There is no field `queues`; did you mean `queue`?"})
OLD_MEMBER = Answer(503, {"reason": "not_ready", "detail": NOT_UPGRADED})
both_answers = pytest.mark.parametrize("answer", [OLD_NODE, OLD_MEMBER], ids=["old node", "old member"])
NAMES = [f"q{number}" for number in range(6)]


class Older:
    """Makes all nodes reject the requests for a set of queues, unless `answer` is None."""

    def __init__(self) -> None:
        self.answer: Answer | None = OLD_NODE

    def rejects(self, body) -> bool:
        return self.answer is not None and ("queues" in body or "prefix" in body)


@pytest.fixture
def older(sent, monkeypatch) -> Older:
    older, ask, subscribe = Older(), WebSocketLink.ask, WebSocketLink.subscribe

    async def ask_older(link, operation, body, *arguments):
        return older.answer if older.rejects(body) else await ask(link, operation, body, *arguments)

    def subscribe_older(link, operation, body, credit, on_late):
        if not older.rejects(body):
            return subscribe(link, operation, body, credit, on_late)
        events = WebSocketEvents(link, 0, operation, on_late)
        events.on_end(Ended(older.answer))
        return events

    monkeypatch.setattr(WebSocketLink, "ask", ask_older)
    monkeypatch.setattr(WebSocketLink, "subscribe", subscribe_older)
    return older


class Jobs:
    """A worker whose jobs take one second."""

    def __init__(self, queues: mufakat.Queues, concurrency: int) -> None:
        self.done: list[mufakat.Message] = []
        self.running = self.peak = 0
        queues.worker(concurrency=concurrency)(self.work)

    async def work(self, _: object) -> None:
        self.running += 1
        self.peak = max(self.peak, self.running)
        await asyncio.sleep(1)
        self.running -= 1
        self.done.append(mufakat.current_message())


def test_library_knows_the_text_of_a_group_that_is_not_upgraded():
    assert from_raft(NotKnownToAll()).detail == NOT_UPGRADED


@pytest.mark.long
@pytest.mark.nightly_except("*-4")
@pytest.mark.parametrize(("answer", "concurrency"), [(OLD_NODE, 1), (OLD_MEMBER, 4), (OLD_NODE, 8)])
@simulated
async def test_backlog_uses_the_whole_concurrency_and_starves_no_queue(cluster, mk, older, answer, concurrency):
    older.answer, jobs = answer, Jobs(mk.queues(NAMES), concurrency)
    async with concurrently(mk.run()):
        await asyncio.sleep(5)
        await mk.queue("q0").send_many(range(8 * concurrency))
        await asyncio.sleep(2)
        assert concurrency == jobs.peak
        await mk.queue("q3").send("single")
        await asyncio.sleep(4)
        assert "q3" in {each.queue for each in jobs.done}
        await asyncio.sleep(10)

    assert ({1: 8 * concurrency + 1}, concurrency) == (Counter(each.delivery for each in jobs.done), jobs.peak)


@pytest.mark.long
@simulated
async def test_worker_follows_nodes_that_are_replaced_by_older_and_newer_ones(cluster, mk, older, sent):
    older.answer, jobs = None, Jobs(mk.queues(NAMES), 8)
    async with concurrently(mk.run()):
        for rounds, answer in enumerate((OLD_NODE, OLD_MEMBER), 1):
            await asyncio.sleep(1)
            older.answer = answer
            for node in cluster.nodes:
                await cluster.stop(node)
                await cluster.start(node)
            for name in NAMES:
                await mk.queue(name).send(1)
            await asyncio.sleep(10)
            assert (rounds * len(NAMES), True) == (len(jobs.done), "queue.deq" in dict(sent))

        older.answer = None
        await asyncio.sleep(1.5 * PERIODS.longest)
        sent.clear()
        await mk.queue("q0").send(1)
        await asyncio.sleep(2 * PERIODS.longest)

    assert (2 * len(NAMES) + 1, False) == (len(jobs.done), "queue.deq" in dict(sent))


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("count", "seconds", "polls_max"),
    [(6, 120, 6 * 2 * 10), (300, 0.5, 300 + SHORT_POLLS_MAX * 0.6 / SHORT_POLL_SECONDS)],
)
@simulated
async def test_idle_worker_sends_few_polls(cluster, mk, older, sent, count, seconds, polls_max):
    Jobs(mk.queues(map(str, range(count))), 200)
    async with concurrently(mk.run()):
        await asyncio.sleep(seconds)

    assert count <= sum(operation == "queue.deq" for operation, _ in sent) <= polls_max


@pytest.mark.long
@pytest.mark.nightly_except("old member")
@both_answers
@simulated
async def test_take_serves_the_queues_in_turn_and_waits(cluster, mk, older, sent, answer):
    older.answer, queues = answer, mk.queues(NAMES)
    for name in ("q1", "q4"):
        await mk.queue(name).send_many([1, 2])

    taken = [await queues.take() for _ in range(4)]
    assert [{"q1", "q4"}] * 2 == [{each.queue for each in pair} for pair in (taken[:2], taken[2:])]
    assert await queues.take(wait=1) is None
    await mk.queue("q2").send_many([1, 2], delay=2)
    assert [1, 2] == [each.payload for each in await queues.take_many(5, wait=5)]

    older.answer = None
    await asyncio.sleep(1.5 * PERIODS.longest)
    sent.clear()
    await queues.take()
    assert ["queues" in body for operation, body in sent if operation == "queue.deq"] == [True]


@pytest.mark.long
@both_answers
@simulated
async def test_prefix_and_strict_get_a_clear_error_quickly(cluster, mk, older, answer):
    older.answer, loop = answer, asyncio.get_running_loop()
    for name, queues in {"prefix": mk.queues(prefix="q"), "strict": mk.queues(NAMES, strict=True)}.items():
        for receiving in (queues.take(wait=60), anext(queues.consume())):
            began_s = loop.time()
            with pytest.raises(mufakat.Refused, match=f"do not support `{name}` yet. Upgrade all nodes"):
                await receiving
            assert loop.time() - began_s < 2


@pytest.mark.long
@pytest.mark.nightly
@simulated
async def test_established_worker_of_a_prefix_outlasts_nodes_that_reject_it(cluster, mk, older):
    older.answer, jobs = None, Jobs(mk.queues(prefix="q"), 8)
    async with concurrently(mk.run()):
        await asyncio.sleep(5)
        older.answer = OLD_MEMBER
        for node in cluster.nodes:
            await cluster.stop(node)
            await cluster.start(node)
        await asyncio.sleep(20)
        older.answer = None
        await mk.queue("q").send(1)
        await asyncio.sleep(5)

    assert 1 == len(jobs.done)


async def test_queue_at_its_limit_is_skipped_and_a_denied_queue_is_an_error():
    full = (429, {"reason": "quota", "detail": "Too many messages are in flight."})
    answers = {"full": full, "q": given(), "denied": (403, {"reason": "forbidden", "detail": "Denied."})}
    script = {"queue_consume": OLD_NODE, "queue_deq": lambda asked: answers[asked.body["queue"]]}
    async with scripted(timeout=60, **script) as (client, node):
        async with aclosing(client.queues(["full", "q"]).consume()) as messages:
            for _ in range(2):
                await (await anext(messages)).ack()
        assert 1 <= node.values_of("queue.deq", "queue").count("full") <= 3

        with pytest.raises(mufakat.Refused, match="Denied"):
            await anext(client.queues(["full", "denied"]).consume())


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.cluster
async def test_list_works_with_a_node_of_release_0_3_0(tmp_path):
    with released_node("f60284f9", tmp_path, start_seconds_max=WITHIN_SECONDS) as node:
        async with mufakat.connect(f"http://127.0.0.1:{node.port}", timeout=WITHIN_SECONDS) as mk:
            for name in NAMES:
                await mk.queue(name).send_many([1, 2])
            queues = mk.queues(NAMES)

            received = [await queues.take()]
            async with aclosing(queues.consume(concurrency=3)) as messages:
                while len(received) < 2 * len(NAMES):
                    async with await anext(messages) as message:
                        received.append(message)

            assert {(name, 1): 2 for name in NAMES} == Counter((each.queue, each.delivery) for each in received)
            with pytest.raises(mufakat.Refused, match="do not support `prefix` yet"):
                await mk.queues(prefix="q").take()
