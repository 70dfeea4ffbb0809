package main

import (
	"bufio"
	"math"
	"strings"
	"sync"
	"testing"
	"time"
)

// A recorder is a node that records the operations on each key.
type recorder struct {
	mutex   sync.Mutex
	history map[string]string
}

func (r *recorder) prepare(job job, user int) (operation, error) {
	return func(number int) error {
		r.mutex.Lock()
		defer r.mutex.Unlock()
		r.history[job.key(user, number)] += job.work + ";"
		return nil
	}, nil
}

func TestFirstReadsReadEachStoredKeyOnce(t *testing.T) {
	node := &recorder{history: map[string]string{}}
	users, err := prepareShared([]connection{node, node, node}, job{work: firstRead}, 64)

	seen := measure(users, plan{duration: time.Minute}, func() {})

	if err != nil || seen.Failures != 0 || len(node.history) != sharedKeys {
		t.Fatalf("%v, %+v, %d keys", err, seen, len(node.history))
	}
	for key, history := range node.history {
		if history != "write;read;" {
			t.Fatalf("%s: %s", key, history)
		}
	}
}

func TestARunThatFinishesEarlyHasTheRateOfItsOwnDuration(t *testing.T) {
	seen := simulated(t, func(number int) error {
		if number == 500 {
			return errFinished
		}
		time.Sleep(time.Millisecond)
		return nil
	}, plan{duration: time.Minute})

	if seen.PerSecond != 1000 || seen.Successes != 500 || seen.Failures != 0 {
		t.Errorf("%+v", seen)
	}
}

func TestAMixedLoadHasItsShareOfWrites(t *testing.T) {
	writes := 0.0
	do := mixed(func(int) error { return nil }, func(int) error { writes++; return nil }, 5, 0)

	for number := range 100_000 {
		do(number)
	}

	if math.Abs(writes-5000) > 300 {
		t.Error(writes)
	}
}

func TestAMissAndAnErrorOfRedisAreFailures(t *testing.T) {
	replies := bufio.NewReader(strings.NewReader("$2\r\nvv\r\n+OK\r\n$-1\r\n-ERR no\r\n"))

	for position, isFailure := range []bool{false, false, true, true} {
		if err := readReply(replies); (err != nil) != isFailure {
			t.Errorf("reply %d: %v", position, err)
		}
	}
}
