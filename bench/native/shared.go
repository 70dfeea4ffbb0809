package main

import (
	"cmp"
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

const (
	// The number of keys that all users share.
	sharedKeys = 50_000
	// YCSB uses 0.99, but Go's generator needs an exponent above 1.
	zipfExponent = 1.01
	// The number of users that store the keys.
	storingUsers = 256
)

// The percentage of writes in each load on the shared keys.
var writePercents = map[string]int{firstRead: 0, fewWrites: 5, halfWrites: 50, redisFewWrites: 5}

// prepareShared stores the shared keys without reading them, and returns users that are spread over the nodes.
func prepareShared(connections []connection, load job, count int) ([]operation, error) {
	reading := job{work: read, isShared: true}
	writing := job{work: write, isShared: true, value: load.value}
	if err := storeShared(connections, writing); err != nil {
		return nil, err
	}
	users := make([]operation, count)
	var taken atomic.Int64
	for user := range users {
		node := connections[user%len(connections)]
		get, readError := node.prepare(reading, user)
		put, writeError := node.prepare(writing, user)
		if err := cmp.Or(readError, writeError); err != nil {
			return nil, err
		}
		if load.work == firstRead {
			users[user] = oncePerKey(get, &taken)
		} else {
			users[user] = mixed(get, put, writePercents[load.work], user)
		}
	}
	return users, nil
}

func storeShared(connections []connection, writing job) error {
	var failures [storingUsers]error
	var running sync.WaitGroup
	for user := range storingUsers {
		put, err := connections[user%len(connections)].prepare(writing, user)
		if err != nil {
			return err
		}
		running.Go(func() {
			for key := user; key < sharedKeys && failures[user] == nil; key += storingUsers {
				failures[user] = put(key)
			}
		})
	}
	running.Wait()
	return cmp.Or(failures[:]...)
}

// oncePerKey reads the next key that no user has taken yet.
func oncePerKey(get operation, taken *atomic.Int64) operation {
	return func(int) error {
		if key := int(taken.Add(1)) - 1; key < sharedKeys {
			return get(key)
		}
		return errFinished
	}
}

// mixed reads and writes keys with a Zipf distribution. The user is the seed, so all systems get the same requests.
func mixed(get, put operation, writePercent, user int) operation {
	random := rand.New(rand.NewPCG(uint64(user), 0))
	zipf := rand.NewZipf(random, zipfExponent, 1, sharedKeys-1)
	return func(int) error {
		key := int(zipf.Uint64())
		if random.IntN(100) < writePercent {
			return put(key)
		}
		return get(key)
	}
}
