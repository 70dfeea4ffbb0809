"""Compares collections and their drafts with plain lists."""

from bisect import bisect_left
from random import Random

import pytest

from mufakat_server.services.cache.replicated import collection, collection_leaves
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.protocols.redis.staging.drafts import MERGED_MAX, Draft
from tests.tiers import seeds


@pytest.fixture(autouse=True)
def small_nodes(monkeypatch):
    """A few hundred elements then give a tree of several levels."""
    for name, value in {"LEAF_COUNT_MAX": 4, "LEAF_BYTES_MAX": 60, "NARROW_MAX": 21}.items():
        monkeypatch.setattr(collection_leaves, name, value)
    for name, value in {"SPARSE_COUNT": 1, "CHILDREN_MAX": 3, "ROW_BYTES_MAX": 200}.items():
        monkeypatch.setattr(collection, name, value)


def random_splice(random, count):
    start = random.choice([0, count, random.randint(0, count)])
    stop = min(count, start + random.choice([0, 0, 0, 1, 1, 2, 9, 60]))
    keys = [random.randbytes(2) for _ in range(random.choice([0, 1, 1, 3, 40]))]
    return start, stop, keys, [random.randbytes(random.choice([0, 3, 3, 20, 70])) for _ in keys]


def elements_of(value):
    return list(zip(*value.read(0, value.count), strict=True))


@seeds(2, nightly=3)
def test_splices_and_reads_match_a_list_and_leave_older_versions_unchanged(seed):
    random, value, model, versions = Random(seed), Collection("list"), [], []
    for _ in range(300):
        start, stop, keys, values = splice = random_splice(random, len(model))
        value, model[start:stop] = value.splice(*splice), zip(keys, values, strict=True)
        versions.append((value, model.copy()))

        first, end = sorted(random.choices(range(len(model) + 2), k=2))
        pages = [*value.pages(first, end, reverse=True)][::-1]
        assert [pair for page in pages for pair in zip(*page, strict=True)] == model[first:end]
        assert (value.count, value.size) == (len(model), sum(len(key + data) for key, data in model))

    assert all(elements_of(value) == model for value, model in versions[::10])


def checked_height(node):
    """Checks that each branch describes its children correctly."""
    if not isinstance(node, collection._Branch):
        keys, values = node.read(0, node.count)
        assert (node.first, node.size) == (keys[0], collection.size_of(keys, values))
        assert node.count == 1 or (
            node.count <= collection_leaves.LEAF_COUNT_MAX and node.size <= collection_leaves.LEAF_BYTES_MAX
        )
        return 0
    assert [node] == collection._branches(node.children)
    (height,) = {*map(checked_height, node.children)}
    return height + 1


@seeds(2, nightly=4)
def test_many_splices_at_once_match_a_list(seed, monkeypatch):
    if seed % 2:
        monkeypatch.undo()
    random, value, model = Random(seed), Collection("list"), []
    for _ in range(60):
        before, old_model, splices = value, model.copy(), []
        for _ in range(random.randrange(30)):
            start, stop, keys, values = random_splice(random, len(model))
            values = [each if random.randrange(50) else bytes(random.choice([253, 254, 6000])) for each in values]
            model[start:stop] = zip(keys, values, strict=True)
            splices.append((start, stop, keys, values))

        value = value.splice_all(splices)

        assert (elements_of(value), elements_of(before)) == (model, old_model)
        assert not model or checked_height(value.root) < 15


def test_leaves_are_joined_when_most_elements_are_removed(monkeypatch):
    monkeypatch.undo()
    value = Collection("list").splice(0, 0, [b""] * 1000, [b"a"] * 1000)

    value = value.splice_all([(at, at + 1, [], []) for at in reversed(range(1000)) if at % 20])

    assert len([*value.pages(0, 50)]) <= 5


@pytest.mark.parametrize("splice", [(-3, -1, [], []), (9, 2, [], []), (4, 4, [b"k"], []), (4, 4, [], [b"v"])])
def test_malformed_splices_do_not_fail(splice):
    value = Collection("list").splice(0, 0, [b""] * 30, [b"a"] * 30)

    assert elements_of(value.splice_all([(4, 4, [], []), splice])) == elements_of(value)


def test_find_matches_a_sorted_list():
    random, value, model = Random(1), Collection("set"), []
    for _ in range(2000):
        key = b"%d" % random.randrange(400)
        position = bisect_left(model, key)
        exists = key in model
        assert value.find(key) == (position, b"" if exists else None)
        model[position : position + exists] = added = [] if exists else [key]
        value = value.splice(position, position + exists, added, [b""] * len(added))


def test_snapshot_rows_do_not_depend_on_the_history():
    random, value = Random(2), Collection("list")
    for _ in range(300):
        value = value.splice(*random_splice(random, value.count))

    rebuilt = Collection("list").splice(0, 0, *value.read(0, value.count))

    assert rebuilt.root != value.root
    assert ([*rebuilt.rows()], len(rebuilt)) == ([*value.rows()], len(value))


def test_positions_beyond_the_end_do_not_fail():
    """`apply` must accept every entry."""
    value = Collection("list").splice(5, 9, [b""] * 30, [b"a"] * 30).splice(99, 200, [b""], [b"b"])

    assert value.splice(29, 99, [], []).count == 29
    assert value.read(29, 99)[1] == [b"a", b"b"]


@pytest.mark.parametrize("seed", range(3))
def test_the_merged_splices_of_a_draft_give_the_same_collection(seed):
    random, base = Random(seed), Collection("list")
    for _ in range(200):
        draft = Draft(base, "key")
        for _ in range(random.randint(1, 6)):
            splice = random_splice(random, draft.value.count)
            draft = draft.after([splice], draft.value.splice(*splice))

        for splice in draft.edit("key")[3]:
            base = base.splice(*splice)

        assert elements_of(base) == elements_of(draft.value)
        base = base.splice(8, base.count, [], [])


@pytest.mark.long
@pytest.mark.parametrize(("step", "is_rewritten"), [(0, False), (2, True)], ids=["at the start", "scattered"])
def test_many_insertions_become_a_few_splices_of_bounded_size(step, is_rewritten):
    value = Collection("list").splice(0, 0, [b""] * 1100, [b"old"] * 1100)
    draft, spent = Draft(value, "key"), []
    for number in range(1100):
        splice = step * number, step * number, [b""], [b"%d" % number]
        draft = draft.after([splice], draft.value.splice(*splice))

    _, _, base, splices = draft.edit("key", spent.append)

    assert (base is None) == is_rewritten
    assert len(splices) <= 5 and max(len(splice[2]) for splice in splices) == MERGED_MAX
    assert max(spent) < sum(spent) / 5
    value = value if base else Collection("list")
    for splice in splices:
        value = value.splice(*splice)
    assert elements_of(value) == elements_of(draft.value)
