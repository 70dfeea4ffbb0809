package main

import "testing"

func TestLock(t *testing.T) {
	exclusive := func(token int64) operation { return operation{Kind: "acquire", Token: token, Lifetime: lifetime} }
	shared := func(token int64) operation {
		return operation{Kind: "acquire", Token: token, Lifetime: lifetime, Shared: true}
	}
	renew := func(token int64) operation { return operation{Kind: "renew", Token: token, Lifetime: lifetime} }
	release := func(token int64) operation { return operation{Kind: "release", Token: token} }
	first, second := exclusive(1), exclusive(2)
	refusal, unknownGrant := exclusive(0).is(refused), exclusive(0).is(unknown)

	check(t, "lock", []example{
		{"holders take turns", accepted, of(first, refusal, release(1), second)},
		{"two exclusive holders", rejected, of(first, second)},
		{"two shared holders", accepted, of(shared(1), shared(2), release(1), release(2), exclusive(3))},
		{"a shared holder joins an exclusive one", rejected, of(first, shared(2))},
		{"an exclusive holder joins a shared one", rejected, of(shared(1), shared(2), release(1), exclusive(3))},
		{"a token falls", rejected, of(second, release(2), first)},
		{"a free lock is refused", rejected, of(first, release(1), refusal)},
		{"a shared lock is refused to a sharer", rejected, of(shared(1), shared(0).is(refused))},
		{"a waiter causes a refusal", accepted, of(operation{Kind: "acquire", HasWaiters: true}.is(refused))},
		{"a hold expires", accepted, of(first, second.at(90, 110), release(1).is(refused))},
		{"a hold outlasts its ttl", accepted, of(first, refusal.at(500, 501), release(1))},
		{"a hold expires early", rejected, of(first, release(1).is(refused).at(80, 90))},
		{"a renewed hold expires early", rejected, of(first, renew(1).at(50, 51), second.at(110, 120))},
		{"a former holder renews", rejected, of(first, second.at(110, 120), renew(1))},
		{"a ttl counts the wait", rejected, of(first, second.at(5, 85), release(1).at(80, 81), exclusive(3).at(120, 121))},
		{"an unknown request holds the lock", accepted, of(unknownGrant, refusal, first.at(110, 120))},
		{"an unknown request gets nothing", accepted, of(unknownGrant, first)},
		{"an unknown request hides no expiry", rejected, of(first, unknownGrant, release(1).is(refused))},
		{"an unknown release happens late", accepted, of(first, release(1).is(unknown), refusal, second)},
	})
}
