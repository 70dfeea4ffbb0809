"""Tests the checks of a queue with a `type` at run time, and `send_all`."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from enum import Enum
from typing import Annotated, Any, Literal, NewType, Protocol, TypedDict, TypeVar
from uuid import UUID

import msgspec
import pydantic
import pytest

import mufakat
import mufakat.sync
from mufakat._values.conversion import as_type
from tests.helpers import eventually
from tests.library.queue_tools import has_stats
from tests.library.scripted import concurrently
from tests.library.senders import both_clients

Item = TypeVar("Item")
Number = NewType("Number", int)


@dataclass
class Mail:
    to: str = ""
    files: list[bytes] = field(default_factory=list)


@dataclass
class Urgent(Mail):
    pass


@dataclass
class Invoice:
    cents: int


@dataclass
class Reply:
    mail: Mail | None
    note: Any = None


class Edit(msgspec.Struct, tag=True):
    size: Annotated[int, msgspec.Meta(gt=0)]


class Resize(Edit):
    pass


class Crop(Edit):
    pass


class Rotate(Edit):
    pass


class Order(pydantic.BaseModel):
    day: date


class Box[Item](pydantic.BaseModel):
    item: Item


@pydantic.dataclasses.dataclass
class Scan:
    image: bytes


class Row(TypedDict):
    name: str


class Other(TypedDict):
    age: int


class Color(Enum):
    RED = "red"


class Addressed(Protocol):
    to: str


DAY = date(2026, 1, 2)
#: A type, payloads that arrive unchanged, and payloads that are refused.
PAYLOADS = [
    (Mail, [Mail("a", [b"\xff"])], [{"to": "a"}, Invoice(1), Mail(7), Mail(None), "a", None, [Mail()], Mail]),
    (Mail | None, [Mail(), None], [Invoice(1)]),
    (Reply, [Reply(Mail("a"), {"a": 1}), Reply(None)], [Reply(Invoice(1)), Reply({"too": "a"})]),
    (Resize | Crop, [Resize(1), Crop(2)], [Rotate(1), Edit(1), Crop(0), {"type": "Crop", "size": 1}]),
    (Order, [Order(day=DAY)], [{"day": "2026-01-02"}, Order.model_construct()]),
    (Box[int], [Box(item=1), Box[int](item=1)], [Box(item="a")]),
    (Scan, [Scan(b"\xff")], [Mail()]),
    (list[Mail], [[], [Mail()]], [[Mail(), Invoice(1)], Mail()]),
    (dict[int, Mail], [{1: Mail()}], [{1: Invoice(1)}, {"a": Mail()}]),
    (tuple[int, str], [(1, "a")], [("a", 1), (1,)]),
    (Row, [{"name": "a"}], [{"age": 1}, {"name": 1}]),
    (str, ["a"], [1, b"a", UUID(int=1), Color.RED]),
    (int, [1], ["1", 1.5, True]),
    (float, [1.5, 1], ["1.5"]),
    (bytes, [b"\xff", bytearray(b"a")], ["test"]),
    (date, [DAY], ["2026-01-02"]),
    (Color, [Color.RED], ["red"]),
    (Literal["a", "b"], ["a"], ["c"]),
]


@pytest.fixture
async def client(connect, node):
    made = connect(node)
    yield made
    await made.close()


@pytest.mark.parametrize("kind", range(len(PAYLOADS)))
async def test_a_right_payload_arrives_and_a_wrong_one_is_refused(other, key, kind):
    kind, right, wrong = PAYLOADS[kind]
    queue = other.queue(key, type=kind)

    for payload in wrong:
        with pytest.raises((TypeError, ValueError)):
            await queue.send(payload)
    await queue.send_many(right)

    assert right == [message.payload for message in await queue.take_many(10)]


def test_a_subclass_and_any_value_under_any_are_accepted(nowhere):
    """Type checkers accept them too."""
    mk = mufakat.connect(nowhere)

    drafts = [mk.queue("q", type=Mail).draft(Urgent("a")), mk.queue("q", type=dict[str, Any]).draft({"day": DAY})]

    assert [b'{"to":"a","files":[]}', b'{"day":"2026-01-02"}'] == [bytes(each.body["payload"]) for each in drafts]


@both_clients
async def test_each_sending_call_refuses_a_wrong_payload_before_it_sends(client, key, sent):
    queue = client.queue(key, type=Mail)

    async def draft(payload):
        queue.draft(payload)

    for call in (
        queue.send,
        draft,
        lambda payload: queue.send_many([*[Mail()] * 1_001, payload]),
        lambda payload: queue.schedule(key, payload=payload, every=60),
    ):
        with pytest.raises(TypeError, match="carries Mail, and this Invoice is not one"):
            await call(Invoice(1))

    assert [] == sent


async def test_schedules_and_follow_up_messages_carry_the_checked_payload(mk, key):
    queue = mk.queue(key, type=Mail)
    await queue.schedule(key, payload=Mail("daily"), every=86_400)
    await queue.send(Mail("first"))
    draft = queue.draft(mail := Mail("second"))
    mail.to = 7

    assert await (await queue.take()).ack(then=[draft])

    assert Mail("second") == (await queue.take()).payload
    assert [{"to": "daily", "files": []}] == [each.payload for each in await queue.schedules()]
    assert await queue.unschedule(key)


@pytest.mark.parametrize("is_set", [False, True])
@pytest.mark.parametrize("call", ["take", "take_many", "consume"])
@pytest.mark.parametrize("api", [mufakat, mufakat.sync], ids=["async", "sync"])
async def test_each_receiving_call_converts_and_retries_another_type(api, call, is_set, node, other, key):
    await other.queue(key).configure(retry_delay=600)
    await other.queue(key).send_many([Rotate(1), Crop(2)])
    mk = api.connect(node)
    source = mk.queues([key], type=Resize | Crop) if is_set else mk.queue(key, type=Resize | Crop)
    first = anext if api is mufakat else next
    receive = {
        "take": lambda: source.take(wait=5),
        "take_many": lambda: source.take_many(1, wait=5),
        "consume": lambda: first(messages),
    }[call]
    messages = source.consume()

    received = await (receive() if api is mufakat else asyncio.to_thread(receive))

    assert Crop(2) == (received[0] if call == "take_many" else received).payload
    await eventually(lambda: has_stats(other.queue(key), delayed=1, dead=0))
    await (mk.close() if api is mufakat else asyncio.to_thread(mk.close))


async def test_take_ends_although_payloads_of_another_type_return_at_once(other, key):
    await other.queue(key).configure(retry_delay=0, max_deliveries=0)
    await other.queue(key).send_many([Rotate(number) for number in range(5)])

    assert await other.queue(key, type=Resize | Crop).take() is None


async def test_a_worker_gets_the_type_of_its_queue_whatever_wider_annotation_it_has(other, key):
    queue, seen = other.queue(key, type=Resize | Crop), []
    await other.queue(key).send_many([Resize(1), Rotate(2), Crop(3)])

    @queue.worker(concurrency=1, retry=mufakat.Backoff(max_attempts=1))
    async def edit(edit: Edit) -> None:
        seen.append(edit)

    async with concurrently(other.run()):
        await eventually(lambda: has_stats(queue, dead=1, acknowledged_total=2))

    assert [Resize(1), Crop(3)] == seen


#: The type of a queue, annotations that accept it, and annotations that contradict it.
ANNOTATIONS = [
    (Mail, [Mail, Any, object, Mail | None, Annotated[Mail, 1], Addressed, Item], [Urgent, dict, Row]),
    (Urgent, [Mail], [Invoice, None]),
    (Resize | Crop, [Crop | Resize, Edit, Resize | Crop | Rotate], [Crop, Resize | Rotate, "Crop"]),
    (list[Mail], [list, Sequence[Mail], list[Any]], [list[Invoice], Mail, set[Mail]]),
    (tuple[int, ...], [Sequence[int], tuple[float, ...]], [tuple[str, ...]]),
    (Row, [dict, Mapping[str, Any]], [Other, Mail]),
    (Number, [int, float], [str]),
    (Literal["a"], [str], [int]),
]


@pytest.mark.parametrize(("kind", "right", "wrong"), ANNOTATIONS)
@pytest.mark.parametrize("api", [mufakat, mufakat.sync], ids=["async", "sync"])
def test_a_worker_whose_annotation_contradicts_its_queue_is_refused(api, kind, right, wrong, nowhere):
    queue = api.connect(nowhere).queue("q", type=kind)

    def annotated(annotation):
        def work(payload): ...

        work.__annotations__["payload"] = annotation
        return work

    for annotation in right:
        assert kind == queue.worker(annotated(annotation))._handler.type
    for annotation in wrong:
        with pytest.raises(TypeError, match=r"`payload` in the worker work is .*, but its queue carries"):
            queue.worker(annotated(annotation))


def test_an_annotation_may_name_only_the_classes_of_its_queue_without_an_import(nowhere):
    @dataclass
    class Letter(Mail): ...

    def annotated(annotation):
        def work(payload): ...

        work.__annotations__["payload"] = annotation
        return work

    queue = mufakat.connect(nowhere).queue("q", type=list[Letter])

    assert list[Letter] == queue.worker(annotated("list[Letter]"))._handler.type
    with pytest.raises(TypeError, match="but its queue carries"):
        queue.worker(annotated("Letter"))
    with pytest.raises(TypeError, match="cannot be resolved: name 'Unknown'"):
        queue.worker(annotated("list[Unknown]"))


async def test_a_call_cannot_replace_the_type_of_its_queue(other, key):
    queue = other.queue(key, type=Mail)

    assert await queue.take(type=Mail) is None
    for kind in (Invoice, Any):
        with pytest.raises(TypeError, match="Omit `type`"):
            await queue.take(type=kind)
        with pytest.raises(TypeError, match="Omit `type`"):
            queue.consume(type=kind)
        with pytest.raises(TypeError, match="Omit `type`"):
            queue.worker(type=kind)(print)


@both_clients
async def test_a_union_without_tags_is_refused_at_once(client):
    with pytest.raises(TypeError, match="tagged"):
        client.queue("q", type=Mail | Invoice)


@pytest.mark.parametrize("kind", [bytes, bytearray, bytes | None, Annotated[bytes, msgspec.Meta(max_length=9)]])
def test_text_is_not_read_as_base64(kind):
    assert b"test" == as_type(b"test", kind)
    with pytest.raises(msgspec.ValidationError, match=r"Expected `bytes`, got `str`.* 0\.4\.0 .*b64decode"):
        as_type("test", kind)


async def test_text_does_not_arrive_as_other_bytes(other, key):
    await other.queue(key).send("test")
    await other.cache().put(key, "test")

    assert await other.queue(key).take(type=bytes) is None
    with pytest.raises(msgspec.ValidationError):
        await other.cache().get(key, type=bytes)


# `send_all`


@both_clients
async def test_each_draft_has_its_own_queue_and_options(client, other, key):
    first, second = client.queue(key, type=Mail), client.queue(f"{key} 2")
    drafts = [
        first.draft(Mail("a"), group="acme", dedup_id="x"),
        first.draft(Mail("b"), group="acme"),
        first.draft(Mail("c"), group="globex", headers={"h": 1}),
        first.draft(Mail("d"), dedup_id="x"),
        second.draft(1, delay=600),
    ]

    ids = await client.send_all(iter(drafts), key=key)

    assert ids == await client.send_all(drafts, key=key)
    assert ids[0] == ids[3] and 4 == len(set(ids))
    taken = await other.queue(key, type=Mail).take_many(10)
    assert [(ids[0], "a", {}), (ids[2], "c", {"h": 1})] == [(one.id, one.payload.to, one.headers) for one in taken]
    assert await has_stats(other.queue(f"{key} 2"), delayed=1, ready=0)


@both_clients
async def test_no_draft_is_sent_if_one_is_refused(client, other, key):
    queue = client.queue(key)
    await queue.send(0)

    with pytest.raises(mufakat.Refused, match="priority"):
        await client.send_all([queue.draft(1), queue.draft(2, priority=10)])
    with pytest.raises(TypeError, match=r"needs `queue\.draft"):
        await client.send_all([queue.draft(1), 2])
    with pytest.raises(ValueError, match="at most 1,000"):
        await client.send_all([queue.draft(1)] * 1_001)

    assert [] == await client.send_all([])
    assert await has_stats(other.queue(key), ready=1)
    assert 1_000 == len(await client.send_all([queue.draft(1)] * 1_000))
