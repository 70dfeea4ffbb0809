package main

import (
	"slices"
	"time"
)

// A lock has one exclusive hold or several shared ones. A hold may outlast its ttl, so it stays until an operation
// shows that it has expired.
type lock struct {
	Holds []hold
	// Highest is the highest token that a response has shown.
	Highest int64
	// Now is the earliest time at which the latest step can have happened. An expiry advances it. A step is illegal
	// if its response came before this time.
	Now time.Duration
}

type hold struct {
	// Token is 0 if the outcome of the request is unknown.
	Token  int64
	Shared bool
	// Deadline is the earliest time at which the hold may expire.
	Deadline time.Duration
}

// A waiter also causes refusals, and clients cannot see the wait list. So only the grants of a lock with waiters are
// checked. A renewal with an unknown outcome promises nothing.
func mattersToLock(o operation) bool {
	if o.Kind == "acquire" {
		return o.Outcome == succeeded || !o.HasWaiters
	}
	return o.Kind != "renew" || o.Outcome != unknown
}

func (l lock) step(o operation) (lock, bool) {
	l.Holds, l.Now = slices.Clone(l.Holds), max(l.Now, o.Call)
	var isLegal bool
	switch o.Kind {
	case "acquire":
		isLegal = l.acquire(o)
	case "renew", "release":
		isLegal = l.renewOrRelease(o)
	default:
		panic("a lock has no operation " + o.Kind)
	}
	return l, isLegal && l.Now <= o.latest()
}

func (l *lock) acquire(o operation) bool {
	conflicts := func(h hold) bool { return !h.Shared || !o.Shared }
	if o.Outcome == refused {
		return slices.ContainsFunc(l.Holds, conflicts)
	}
	l.expire(conflicts)
	l.Holds = append(l.Holds, hold{o.Token, o.Shared, o.deadline(l.Now)})
	isRising := o.Token > l.Highest
	l.Highest = max(l.Highest, o.Token)
	return isRising || o.Outcome == unknown
}

func (l *lock) renewOrRelease(o operation) bool {
	isOwn := func(h hold) bool { return h.Token == o.Token }
	index := slices.IndexFunc(l.Holds, isOwn)
	switch {
	case index < 0:
		return o.Outcome != succeeded
	case o.Outcome == refused:
		l.expire(isOwn)
	case o.Kind == "renew":
		l.Holds[index].Deadline = o.deadline(l.Now)
	default:
		l.Holds = slices.Delete(l.Holds, index, index+1)
	}
	return true
}

// expire removes the chosen holds, and advances the time to their deadlines.
func (l *lock) expire(isChosen func(hold) bool) {
	for _, h := range l.Holds {
		if isChosen(h) {
			l.Now = max(l.Now, h.Deadline)
		}
	}
	l.Holds = slices.DeleteFunc(l.Holds, isChosen)
}
