package main

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// The outcomes of an operation.
const (
	succeeded = "ok"
	// The service has said no: a lock is taken, a queue is empty, a comparison has failed.
	refused = "refused"
	// The operation may take effect at any time after its call, or never.
	unknown = "unknown"
	// The client was told that the operation had no effect.
	notExecuted = "not_executed"
)

// never is the return time of an operation whose outcome is unknown.
const never = time.Duration(math.MaxInt64)

// rounding allows for the clocks of the nodes, which count whole milliseconds.
const rounding = 2 * time.Millisecond

// An operation is one line of the recorded file. recording.py describes its fields.
type operation struct {
	Model, Name, Kind, Outcome string
	Client                     int
	Protocol                   string
	Call                       time.Duration `json:"call_ns"`
	Return                     time.Duration `json:"return_ns"`
	Value, Expected            string
	Version                    int64
	Token, Receipt             int64
	Delivery                   int
	Lifetime                   time.Duration `json:"lifetime_ns"`
	Shared                     bool
	HasWaiters                 bool `json:"has_waiters"`
}

// latest returns the latest time at which the operation can take effect.
func (o operation) latest() time.Duration {
	if o.Outcome == unknown {
		return never
	}
	return o.Return
}

// deadline returns the earliest end of a hold or a delivery that the operation starts at the time `now`.
func (o operation) deadline(now time.Duration) time.Duration {
	return now + o.Lifetime - rounding
}

func (o operation) String() string {
	words := []string{o.Kind}
	add := func(isSet bool, format string, value any) {
		if isSet {
			words = append(words, fmt.Sprintf(format, value))
		}
	}
	add(o.Shared, "%s", "shared")
	add(o.Value != "", "%s", o.Value)
	add(o.Expected != "", "if %s", o.Expected)
	add(o.Lifetime != 0, "for %s", o.Lifetime)
	add(o.Version != 0, "version %d", o.Version)
	add(o.Token != 0, "token %d", o.Token)
	add(o.Receipt != 0, "receipt %d", o.Receipt)
	add(o.Delivery != 0, "delivery %d", o.Delivery)
	return strings.Join(words, " ") + ": " + o.Outcome
}

// origin describes who called the operation, and when.
func (o operation) origin() string {
	return fmt.Sprintf("client %d (%s), %.3f to %.3f s", o.Client, o.Protocol, o.Call.Seconds(), o.Return.Seconds())
}
