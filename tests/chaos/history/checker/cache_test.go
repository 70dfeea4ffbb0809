package main

import "testing"

func TestCache(t *testing.T) {
	read := func(value string, version int64) operation {
		return operation{Kind: "read", Value: value, Version: version}
	}
	write := func(value string, version int64) operation {
		return operation{Kind: "write", Value: value, Version: version}
	}
	swap := func(expected, value string, version int64) operation {
		return operation{Kind: "swap", Expected: expected, Value: value, Version: version}
	}
	a, b, remove := write("a", 1), write("b", 2), operation{Kind: "delete"}
	unknownB := write("b", 0).is(unknown)

	check(t, "cache", []example{
		{"a read sees the last write", accepted, of(read("", 0), a, b, read("b", 2))},
		{"a stale read", rejected, of(a, b, read("a", 1))},
		{"a stale absence", rejected, of(a, read("", 0))},
		{"a read after a deletion", rejected, of(a, remove, read("a", 1))},
		{"a deletion misses a value", rejected, of(a, remove.is(refused))},
		{"reads during a write", accepted, of(a, b.at(5, 50), read("a", 1).at(6, 7), read("b", 2))},
		{"reads go back during a write", rejected, of(a, b.at(5, 50), read("b", 2).at(6, 7), read("a", 1))},
		{"an unknown write never happens", accepted, of(a, unknownB, read("a", 1))},
		{"an unknown write happens late", accepted, of(a, unknownB, read("a", 1), read("b", 2))},
		{"an unknown write happens twice", rejected, of(unknownB, read("b", 0), a, read("b", 0))},
		{"a write that was not executed is read", rejected, of(b.is(notExecuted), read("b", 2))},
		{"one of two swaps wins", accepted, of(a, swap("a", "b", 2), swap("a", "c", 2).is(refused))},
		{"both swaps win", rejected, of(a, swap("a", "b", 2).at(5, 9), swap("a", "c", 3).at(5, 9))},
		{"a swap fails without a reason", rejected, of(a, swap("a", "b", 0).is(refused))},
		{"an unknown swap ignores its condition", rejected, of(a, swap("x", "b", 0).is(unknown), read("b", 2))},
		{"a version stays the same", rejected, of(a, write("b", 1))},
		{"a version falls after a deletion", rejected, of(b, remove, a)},
		{"a value has two versions", rejected, of(write("a", 0), read("a", 1), read("a", 2))},
	})
}
