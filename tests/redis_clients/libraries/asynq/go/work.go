// Enqueues and processes asynq tasks. See test_node_and_go_libraries.py for the arguments and the output.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hibiken/asynq"
)

var (
	mutex sync.Mutex
	told  = map[string][]string{"acknowledged": {}, "done": {}, "leased": {}, "errors": {}}
	kinds = map[string][]asynq.Option{"plain": {}, "scheduled": {asynq.ProcessIn(time.Second)}, "retried": {}}
)

func tell(list, item string) {
	mutex.Lock()
	defer mutex.Unlock()
	told[list] = append(told[list], item)
}

func read(list string) []string {
	mutex.Lock()
	defer mutex.Unlock()
	return slices.Clone(told[list])
}

func until(isTrue func() bool) {
	for !isTrue() {
		time.Sleep(50 * time.Millisecond)
	}
}

func connect(index int) asynq.RedisConnOpt {
	var addresses []string
	for _, port := range os.Args[3:] {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	if name := os.Args[2]; name != "" {
		return asynq.RedisFailoverClientOpt{MasterName: name, SentinelAddrs: addresses}
	}
	return asynq.RedisClientOpt{Addr: addresses[index]}
}

func handle(ctx context.Context, task *asynq.Task) error {
	if retries, _ := asynq.GetRetryCount(ctx); task.Type() == "retried" && retries == 0 {
		return errors.New("the first attempt fails")
	}
	// The kill should find active tasks.
	time.Sleep(20 * time.Millisecond)
	tell("done", string(task.Payload()))
	return nil
}

func produce(client *asynq.Client, kind string, isOver *atomic.Bool) {
	for number := 0; !isOver.Load(); number++ {
		id := fmt.Sprintf("%s:%d", kind, number)
		if _, err := client.Enqueue(asynq.NewTask(kind, []byte(id)), kinds[kind]...); err != nil {
			tell("errors", err.Error())
		} else {
			tell("acknowledged", id)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func main() {
	rounds, _ := strconv.Atoi(os.Args[1])
	config := asynq.Config{
		Concurrency:              4,
		LogLevel:                 asynq.ErrorLevel,
		TaskCheckInterval:        100 * time.Millisecond,
		DelayedTaskCheckInterval: 200 * time.Millisecond,
		RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return 0 },
	}
	for index := range 2 {
		if err := asynq.NewServer(connect(index), config).Start(asynq.HandlerFunc(handle)); err != nil {
			panic(err)
		}
	}
	client, inspector := asynq.NewClient(connect(0)), asynq.NewInspector(connect(1))
	var isOver atomic.Bool
	var producers sync.WaitGroup
	for kind := range kinds {
		producers.Go(func() {
			produce(client, kind, &isOver)
		})
	}

	for kind := range kinds {
		until(func() bool { return slices.Contains(read("done"), fmt.Sprintf("%s:%d", kind, rounds)) })
	}
	fmt.Println("working")
	bufio.NewReader(os.Stdin).ReadString('\n')
	wanted := len(read("acknowledged")) + len(kinds)*rounds
	until(func() bool { return len(read("acknowledged")) >= wanted })
	isOver.Store(true)
	producers.Wait()

	// A task stays active if the reply that delivers it is lost. asynq needs up to two minutes to run it again.
	// Only clients of the killed node can lose a reply, and the program does not wait for their active tasks.
	var leased []string
	until(func() bool {
		leased = []string{}
		if os.Args[2] != "" {
			active, _ := inspector.ListActiveTasks("default")
			for _, task := range active {
				leased = append(leased, string(task.Payload))
			}
		}
		found := append(read("done"), leased...)
		return !slices.ContainsFunc(read("acknowledged"), func(id string) bool { return !slices.Contains(found, id) })
	})
	mutex.Lock()
	told["leased"] = leased
	json.NewEncoder(os.Stdout).Encode(told)
}
