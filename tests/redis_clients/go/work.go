// The workload of ../work.py, using go-redis and redsync. See ../test_failover.py for arguments and output.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

// The acknowledged writes, and the intervals (in ms) in which a worker could rely on holding the lock.
type work struct {
	mutex  sync.Mutex
	isOver bool
	Lines  map[string]int `json:"lines"`
	Held   [][2]float64   `json:"held"`
}

func (w *work) done() (int, bool) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return len(w.Lines), w.isOver
}

func (w *work) round(client *redis.Client, locks *redsync.Redsync, key string, number int, began time.Time, lock time.Duration) error {
	asked := time.Since(began)
	mutex := locks.NewMutex("lock", redsync.WithExpiry(lock), redsync.WithTries(1000), redsync.WithRetryDelay(20*time.Millisecond))
	if err := mutex.Lock(); err != nil {
		return err
	}
	taken := time.Since(began)
	err := client.Set(context.Background(), key, number, 0).Err()
	w.mutex.Lock()
	w.Held = append(w.Held, [2]float64{ms(taken), min(ms(time.Since(began)), ms(asked+lock))})
	if err == nil {
		w.Lines[key] = number
	}
	w.mutex.Unlock()
	if _, err := mutex.Unlock(); err != nil {
		return err
	}
	return err
}

func ms(duration time.Duration) float64 { return float64(duration) / float64(time.Millisecond) }

func (w *work) waitFor(more int) {
	before, _ := w.done()
	for now := before; now < before+more; now, _ = w.done() {
		time.Sleep(10 * time.Millisecond)
	}
}

func main() {
	name, addresses := os.Args[1], os.Args[4:]
	rounds, _ := strconv.Atoi(os.Args[2])
	lockMs, _ := strconv.Atoi(os.Args[3])
	began, w := time.Now(), &work{Lines: map[string]int{}}
	var workers sync.WaitGroup
	for worker := range 3 {
		workers.Go(func() {
			client := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: name, SentinelAddrs: addresses})
			locks := redsync.New(goredis.NewPool(client))
			for number := 0; ; number++ {
				if _, isOver := w.done(); isOver {
					return
				}
				key := fmt.Sprintf("worker%d:%d", worker, number)
				if w.round(client, locks, key, number, began, time.Duration(lockMs)*time.Millisecond) != nil {
					time.Sleep(50 * time.Millisecond)
				}
			}
		})
	}
	w.waitFor(rounds)
	fmt.Println("working")
	bufio.NewReader(os.Stdin).ReadString('\n')
	w.waitFor(rounds)
	w.mutex.Lock()
	w.isOver = true
	w.mutex.Unlock()
	workers.Wait()
	json.NewEncoder(os.Stdout).Encode(w)
}
