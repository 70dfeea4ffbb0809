"""Tests the sharded dicts of common/structures/large_dict.py."""

import random

from mufakat_server.common.structures.large_dict import PART_BITS, SMALL_MAX, NumberDict, TextDict


def test_sharded_dicts_behave_like_a_dict():
    choose, texts, numbers = random.Random(1), TextDict(), NumberDict()
    expected: dict[int, int] = {}

    for step in range(3_000):
        number = choose.randrange(500) << (PART_BITS - 3)
        if choose.random() < 0.4 and number in expected:
            del expected[number], texts[str(number)], numbers[number]
        else:
            expected[number] = texts[str(number)] = numbers[number] = step
        assert texts.get(str(number)) == numbers.get(number) == expected.get(number)

    assert len(texts) == len(numbers) == len(expected)
    assert all(str(number) in texts and texts[str(number)] == numbers[number] for number in expected)
    assert sorted(numbers.values()) == sorted(expected.values())


def test_ascending_keys_keep_their_order_and_a_copy_is_independent_of_the_original():
    numbers, keys = NumberDict(), range(3 << PART_BITS)
    for number in keys:
        numbers[number] = number

    copy = numbers.copy()
    numbers[1], copy[2] = "new", "other"
    del numbers[3], copy[4]
    for number in range(1 << PART_BITS, 2 << PART_BITS):
        del numbers[number]
    numbers[1 << PART_BITS] = "again"

    assert list(copy.values()) == [0, 1, "other", 3, *keys[5:]]
    assert len(copy) == len(keys) - 1
    assert (numbers[1], numbers[2], numbers.get(3), numbers[1 << PART_BITS]) == ("new", 2, None, "again")


def test_a_dict_that_starts_small_is_split_when_it_grows():
    table = TextDict(starts_small=True)
    for number in range(SMALL_MAX):
        table[str(number)] = number
    small = table.copy()
    table["one more"] = -1

    assert (len(small.parts), len(small), small["7"]) == (1, SMALL_MAX, 7)
    assert (len(table), table.pop("7"), table.get("7"), table.get("8")) == (SMALL_MAX + 1, 7, None, 8)
    assert max(map(len, table.take_parts())) < SMALL_MAX // 8
    assert table.parts == [{}]
