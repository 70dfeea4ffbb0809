// Runs redis_rate and redislock for ../../test_failover.py. The program exits if any call fails.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"
)

// The allowed calls, the writes made under the lock, and the intervals (in ms) in which the lock was held.
type work struct {
	isOver  atomic.Bool
	mutex   sync.Mutex
	Allowed map[string]int `json:"allowed"`
	Lines   map[string]int `json:"lines"`
	Held    [][2]float64   `json:"held"`
}

var began, ctx = time.Now(), context.Background()

func now() float64 { return float64(time.Since(began)) / float64(time.Millisecond) }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func (w *work) done() int {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return min(len(w.Allowed), len(w.Lines))
}

func (w *work) waitFor(more int) {
	for wanted := w.done() + more; w.done() < wanted; {
		time.Sleep(10 * time.Millisecond)
	}
}

func (w *work) useUp(client *redis.Client, key string, limit int) {
	for isAllowed := true; isAllowed; {
		result, err := redis_rate.NewLimiter(client).Allow(ctx, key, redis_rate.PerHour(limit))
		check(err)
		isAllowed = result.Allowed > 0
		w.mutex.Lock()
		w.Allowed[key] += result.Allowed
		w.mutex.Unlock()
	}
}

func (w *work) writeAlone(client *redis.Client, key string, number int) {
	again := &redislock.Options{RetryStrategy: redislock.LinearBackoff(5 * time.Millisecond)}
	lock, err := redislock.Obtain(ctx, client, "lock", time.Minute, again)
	check(err)
	taken := now()
	check(client.Set(ctx, key, number, 0).Err())
	w.mutex.Lock()
	w.Lines[key] = number
	w.Held = append(w.Held, [2]float64{taken, now()})
	w.mutex.Unlock()
	check(lock.Release(ctx))
}

func main() {
	limit, _ := strconv.Atoi(os.Args[1])
	rounds, _ := strconv.Atoi(os.Args[2])
	w := &work{Allowed: map[string]int{}, Lines: map[string]int{}}
	var workers sync.WaitGroup
	repeat := func(round func(int)) {
		workers.Go(func() {
			for number := 0; !w.isOver.Load(); number++ {
				round(number)
			}
		})
	}
	for worker, address := range os.Args[3:] {
		// Disable retries, so that no error is hidden. An election may exceed the default timeout of 3 s.
		client := redis.NewClient(&redis.Options{Addr: address, MaxRetries: -1, ReadTimeout: 30 * time.Second})
		repeat(func(number int) { w.useUp(client, fmt.Sprintf("redis_rate:%d", number), limit) })
		repeat(func(number int) { w.writeAlone(client, fmt.Sprintf("worker%d:%d", worker, number), number) })
	}
	w.waitFor(rounds)
	fmt.Println("working")
	fmt.Scan(new(string))
	w.waitFor(rounds)
	w.isOver.Store(true)
	workers.Wait()
	json.NewEncoder(os.Stdout).Encode(w)
}
