package main

import (
	"testing"
	"time"
)

const accepted, rejected = "accepted", "rejected"

// lifetime is the ttl of all holds in the tables, and the visibility of all deliveries.
const lifetime = 100 * time.Millisecond

type example struct {
	name, result string
	operations   []operation
}

func of(operations ...operation) []operation { return operations }

// at sets the call and the return, in milliseconds.
func (o operation) at(call, end time.Duration) operation {
	o.Call, o.Return = call*time.Millisecond, end*time.Millisecond
	return o
}

func (o operation) is(outcome string) operation {
	o.Outcome = outcome
	return o
}

// check decides each example. An operation without times follows the one before it, and succeeds by default.
func check(t *testing.T, model string, examples []example) {
	for _, e := range examples {
		t.Run(e.name, func(t *testing.T) {
			var now time.Duration
			for index := range e.operations {
				o := &e.operations[index]
				if o.Return == 0 {
					o.Call, o.Return = now+time.Millisecond, now+2*time.Millisecond
				}
				if o.Outcome == "" {
					o.Outcome = succeeded
				}
				now = o.Return
			}
			d, err := decide(subject{model, "example"}, e.operations, t.TempDir())
			if err != nil || d.Result != e.result {
				t.Errorf("expected %s, got %+v and the error %v", e.result, d, err)
			}
		})
	}
}
