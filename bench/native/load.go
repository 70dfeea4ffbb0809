package main

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A user waits this long after a failure, so that a broken connection does not keep a processor busy.
const pauseAfterFailure = 50 * time.Millisecond

// An operation returns errFinished if no work is left. The measurement ends early when all users have finished.
var errFinished = errors.New("no work is left")

type plan struct {
	warmUp, duration time.Duration
	// Operations per second of all users together, or 0 for as many as possible.
	rate int
}

// A result has its latencies in seconds.
type result struct {
	Successes int     `json:"successes"`
	PerSecond float64 `json:"per_second"`
	P50       float64 `json:"p50"`
	P99       float64 `json:"p99"`
	Slowest   float64 `json:"slowest"`
	// Failures include those of the warm-up.
	Failures  int    `json:"failures"`
	LastError string `json:"last_error"`
}

// A tally has the outcomes of one user, so that users need no common lock.
type tally struct {
	// The operations that ended during the measurement.
	completed int
	// The operations that ended after the warm-up, however late. A stall at the end must not be lost.
	latencies  []time.Duration
	failures   int
	lastError  error
	isFinished bool
}

// measure runs the users, and calls onMeasuring at the end of the warm-up.
//
// With a rate, a latency counts from the planned start of its operation. It then includes the wait for a free user,
// so a stall delays all operations that were due meanwhile (no coordinated omission).
func measure(users []operation, plan plan, onMeasuring func()) result {
	first := time.Now()
	start := first.Add(plan.warmUp)
	end := start.Add(plan.duration)
	nextStart := time.Now
	if plan.rate > 0 {
		var planned atomic.Int64
		nextStart = func() time.Time {
			due := first.Add(time.Duration(planned.Add(1)-1) * time.Second / time.Duration(plan.rate))
			if due.Before(end) {
				time.Sleep(time.Until(due))
			}
			return due
		}
	}

	tallies := make([]tally, len(users))
	var running sync.WaitGroup
	for user, do := range users {
		running.Go(func() { tallies[user] = repeat(do, nextStart, start, end) })
	}
	time.Sleep(time.Until(start))
	onMeasuring()
	running.Wait()
	if slices.ContainsFunc(tallies, func(each tally) bool { return each.isFinished }) {
		return summarize(tallies, min(time.Since(start), plan.duration))
	}
	return summarize(tallies, plan.duration)
}

func repeat(do operation, nextStart func() time.Time, start, end time.Time) (seen tally) {
	for number := 0; ; number++ {
		began := nextStart()
		if !began.Before(end) {
			return seen
		}
		err := do(number)
		if err == errFinished {
			seen.isFinished = true
			return seen
		}
		now := time.Now()
		if err != nil {
			seen.failures++
			seen.lastError = err
			if now.After(end) {
				return seen
			}
			time.Sleep(pauseAfterFailure)
		} else if now.After(start) {
			seen.latencies = append(seen.latencies, now.Sub(began))
			if now.Before(end) {
				seen.completed++
			}
		}
	}
}

func summarize(tallies []tally, duration time.Duration) (total result) {
	var latencies []time.Duration
	for _, each := range tallies {
		latencies = append(latencies, each.latencies...)
		total.PerSecond += float64(each.completed) / duration.Seconds()
		total.Failures += each.failures
		if each.lastError != nil {
			total.LastError = each.lastError.Error()
		}
	}
	if total.Successes = len(latencies); total.Successes > 0 {
		slices.Sort(latencies)
		total.P50 = latencies[total.Successes/2].Seconds()
		total.P99 = latencies[total.Successes*99/100].Seconds()
		total.Slowest = latencies[total.Successes-1].Seconds()
	}
	return total
}
