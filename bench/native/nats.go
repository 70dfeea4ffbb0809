package main

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A natsClient is the JetStream client of NATS, connected to one server. Its queue is a work-queue stream in files,
// with three replicas.
type natsClient struct {
	jetstream.JetStream
	// All users share one consumer, as the workers of a queue do. It is nil until the stream exists.
	consumer jetstream.Consumer
}

func dialNATS(address string) (connection, error) {
	server, err := nats.Connect(address, nats.NoReconnect())
	if err != nil {
		return nil, err
	}
	client, err := jetstream.New(server)
	return &natsClient{JetStream: client}, err
}

func (c *natsClient) create(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	stream, err := c.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
		Name: name, Retention: jetstream.WorkQueuePolicy, Storage: jetstream.FileStorage, Replicas: 3,
	})
	if err != nil {
		return err
	}
	config := jetstream.ConsumerConfig{Durable: "workers", MaxWaiting: 10_000, MaxAckPending: -1}
	consumer, err := stream.CreateOrUpdateConsumer(ctx, config)
	if err != nil {
		return err
	}
	// A new consumer may not accept pulls through this server yet. The stream is still empty.
	probe, err := consumer.FetchNoWait(1)
	if err != nil {
		return err
	}
	for range probe.Messages() {
	}
	if probe.Error() == nil {
		c.consumer = consumer
	}
	return probe.Error()
}

func (c *natsClient) prepare(job job, _ int) (operation, error) {
	if job.work != send && job.work != queueCycle {
		return nil, job.unsupported()
	}
	// JetStream drops requests until it has elected its leaders.
	for giveUp := time.Now().Add(timeout); c.consumer == nil; {
		if err := c.create(job.run); err != nil {
			if time.Now().After(giveUp) {
				return nil, fmt.Errorf("creating the stream: %w", err)
			}
			time.Sleep(pauseAfterFailure)
		}
	}
	value := []byte(job.value)
	return withTimeout(func(ctx context.Context, _ int) error {
		if _, err := c.Publish(ctx, job.run, value); err != nil || job.work == send {
			return err
		}
		message, err := c.consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
		if err != nil {
			return err
		}
		// A plain Ack does not wait until the server has stored it.
		return message.DoubleAck(ctx)
	}), nil
}
