package main

import (
	"context"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// An etcdClient is etcd's own gRPC client, with one endpoint.
type etcdClient struct{ *etcd.Client }

func dialEtcd(address string) (connection, error) {
	client, err := etcd.New(etcd.Config{Endpoints: []string{address}, DialTimeout: timeout})
	return etcdClient{client}, err
}

// withTimeout gives each operation a deadline, which the requests to Mufakat have too.
func withTimeout(do func(ctx context.Context, number int) error) operation {
	return func(number int) error {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		return do(ctx, number)
	}
}

func (c etcdClient) prepare(job job, user int) (operation, error) {
	switch job.work {
	case write:
		return withTimeout(func(ctx context.Context, number int) error {
			_, err := c.Put(ctx, job.key(user, number), job.value)
			return err
		}), nil
	case read:
		return withTimeout(func(ctx context.Context, number int) error {
			found, err := c.Get(ctx, job.key(user, number))
			if err == nil && found.Count != 1 {
				return errMissing
			}
			return err
		}), nil
	case lockCycle, contendedLock:
		// The lease is granted once, so a cycle has two writes, as with Mufakat.
		session, err := concurrency.NewSession(c.Client)
		if err != nil {
			return nil, err
		}
		mutex := concurrency.NewMutex(session, job.lock(user))
		return withTimeout(func(ctx context.Context, _ int) error {
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			return mutex.Unlock(ctx)
		}), nil
	}
	return nil, job.unsupported()
}
