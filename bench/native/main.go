// Command native loads one cluster through that system's fastest protocol.
//
//	native -system mufakat -work write -users 64 127.0.0.1:8001 127.0.0.1:8002 127.0.0.1:8003
//
// It prints the line "measuring" after the warm-up, and then the result as one line of JSON.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

// The operations. Their names are those of bench/systems/__init__.py.
const (
	write         = "write"
	read          = "read"
	lockCycle     = "lock cycle"
	contendedLock = "contended lock"
	send          = "send"
	queueCycle    = "queue cycle"

	firstRead      = "shared, first read"
	fewWrites      = "shared, 5 % writes"
	halfWrites     = "shared, 50 % writes"
	redisFewWrites = "shared, 5 % writes, Redis port"
)

const (
	// The number of keys of a user.
	keys = 100
	// An operation fails after this time.
	timeout = 30 * time.Second
)

var errMissing = errors.New("the key is missing")

// An operation is one unit of work. Its argument counts the user's earlier operations.
type operation func(number int) error

// A connection is a client of one node. All users of that node share it.
type connection interface {
	// prepare returns the operation of one user.
	prepare(job job, user int) (operation, error)
}

// A job is what all users do.
type job struct {
	work  string
	value string
	// The prefix of all names. It keeps a run away from the data of earlier runs.
	run string
	// If true, the argument of an operation is the number of a shared key. Each run overwrites the same shared keys, so
	// repeated runs do not fill the cache.
	isShared bool
}

// key returns the key of an operation. Without shared keys, each user writes its own, and all read those of user 0.
func (j job) key(user, number int) string {
	if j.isShared {
		return fmt.Sprintf("shared-%d", number)
	}
	if j.work == read {
		user = 0
	}
	return fmt.Sprintf("%s-%d-%d", j.run, user, number%keys)
}

func (j job) lock(user int) string {
	if j.work == contendedLock {
		return j.run
	}
	return fmt.Sprintf("%s-%d", j.run, user)
}

func (j job) unsupported() error {
	return fmt.Errorf("this system has no operation %q", j.work)
}

var dialers = map[string]func(address string) (connection, error){
	"mufakat": dialMufakat,
	"etcd":    dialEtcd,
	"nats":    dialNATS,
	"redis":   dialRedis,
}

// prepareUsers spreads the users over the nodes. A single user asks the nodes in turn, because its result would
// otherwise depend on which node is the leader.
func prepareUsers(connections []connection, job job, count int) ([]operation, error) {
	users := make([]operation, count)
	if count == 1 {
		users = make([]operation, len(connections))
	}
	for user := range users {
		var err error
		if users[user], err = connections[user%len(connections)].prepare(job, user); err != nil {
			return nil, err
		}
	}
	if count == 1 {
		return []operation{func(number int) error { return users[number%len(users)](number / len(users)) }}, nil
	}
	return users, nil
}

// fillKeys writes the keys that the users will read, and reads them through each node to warm its cache.
func fillKeys(connections []connection, reading job) error {
	writing := reading
	writing.work = write
	err := forAllKeys(connections[0], writing)
	for position := 0; err == nil && position < len(connections); position++ {
		err = forAllKeys(connections[position], reading)
	}
	return err
}

func forAllKeys(connection connection, job job) error {
	do, err := connection.prepare(job, 0)
	if err != nil {
		return err
	}
	var failures [keys]error
	var running sync.WaitGroup
	for number := range keys {
		running.Go(func() { failures[number] = do(number) })
	}
	running.Wait()
	return cmp.Or(failures[:]...)
}

func run() error {
	system := flag.String("system", "mufakat", "mufakat, etcd, nats or redis")
	work := flag.String("work", write, "the operation")
	count := flag.Int("users", 1, "the number of concurrent operations")
	valueBytes := flag.Int("bytes", 100, "the size of a value or message")
	var plan plan
	flag.DurationVar(&plan.warmUp, "warm-up", time.Second, "the time before the measurement")
	flag.DurationVar(&plan.duration, "duration", 3*time.Second, "the time of the measurement")
	flag.IntVar(&plan.rate, "rate", 0, "operations per second; with 0, a user starts one when its previous one ends")
	flag.Parse()
	dial := dialers[*system]
	if dial == nil || flag.NArg() == 0 || *count < 1 || *valueBytes < 0 || plan.duration <= 0 || plan.rate < 0 {
		flag.Usage()
		return errors.New("give valid options, and then the address of each node")
	}

	connections := make([]connection, flag.NArg())
	for position, address := range flag.Args() {
		var err error
		if connections[position], err = dial(address); err != nil {
			return fmt.Errorf("%s: %w", address, err)
		}
	}
	job := job{work: *work, value: strings.Repeat("v", *valueBytes), run: fmt.Sprintf("bench%d", os.Getpid())}
	if job.work == read {
		if err := fillKeys(connections, job); err != nil {
			return err
		}
	}
	prepare := prepareUsers
	if _, isShared := writePercents[job.work]; isShared {
		prepare = prepareShared
	}
	users, err := prepare(connections, job, *count)
	if err != nil {
		return err
	}
	if job.work == firstRead {
		// A warm-up would use up the unread keys, so the nodes are idle instead.
		time.Sleep(plan.warmUp)
		plan.warmUp = 0
	}
	return json.NewEncoder(os.Stdout).Encode(measure(users, plan, func() { fmt.Println("measuring") }))
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
