package main

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// stalling takes 1 ms, but 1 s for the operation with the given number.
func stalling(at int) operation {
	return func(number int) error {
		if number == at {
			time.Sleep(time.Second)
		} else {
			time.Sleep(time.Millisecond)
		}
		return nil
	}
}

// simulated measures one user with a simulated clock.
func simulated(t *testing.T, user operation, plan plan) (seen result) {
	synctest.Test(t, func(*testing.T) { seen = measure([]operation{user}, plan, func() {}) })
	return seen
}

func TestAStallDelaysAllOperationsThatWereDueMeanwhile(t *testing.T) {
	seen := simulated(t, stalling(100), plan{duration: 10 * time.Second, rate: 100})

	if seen.Successes != 1000 || seen.P50 != 0.001 || seen.P99 < 0.9 {
		t.Errorf("%+v", seen)
	}
}

func TestAStallAtTheEndIsNotLost(t *testing.T) {
	seen := simulated(t, stalling(500), plan{duration: time.Second})

	if seen.PerSecond != 500 || seen.Slowest != 1 {
		t.Errorf("%+v", seen)
	}
}

func TestTheWarmUpIsNotMeasured(t *testing.T) {
	seen := simulated(t, stalling(0), plan{warmUp: 2 * time.Second, duration: time.Second})

	if seen.Successes != 1000 || seen.Slowest != 0.001 {
		t.Errorf("%+v", seen)
	}
}

func TestAFailureIsCountedAndHasNoLatency(t *testing.T) {
	seen := simulated(t, func(int) error { return errors.New("refused") }, plan{duration: time.Second})

	if seen != (result{Failures: 20, LastError: "refused"}) {
		t.Errorf("%+v", seen)
	}
}
