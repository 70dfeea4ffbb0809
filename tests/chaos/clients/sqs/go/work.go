// The workload of ../../sqs_clients.py, using the AWS SDK for Go.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

var (
	ctx     = context.Background()
	queue   = &os.Args[1]
	client  = mustConnect(0)
	polling = mustConnect(20 * time.Second)
)

func mustConnect(wait time.Duration) *sqs.Client {
	connected, err := connectSQS(ctx, wait)
	if err != nil {
		panic(err)
	}
	return connected
}

func send(worker, number int) error {
	body := fmt.Sprintf("%d:%d", worker, number)
	if _, err := client.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: queue, MessageBody: &body}); err != nil {
		return err
	}
	fmt.Println("ok", worker, body)
	return nil
}

func receive(worker, _ int) error {
	answer, err := polling.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl: queue, MaxNumberOfMessages: 10, WaitTimeSeconds: 20,
	})
	if err != nil {
		return err
	}
	var received []string
	var entries []types.DeleteMessageBatchRequestEntry
	for index, message := range answer.Messages {
		received = append(received, *message.MessageId+"="+*message.Body)
		entries = append(entries, types.DeleteMessageBatchRequestEntry{
			Id: new(strconv.Itoa(index)), ReceiptHandle: message.ReceiptHandle,
		})
	}
	fmt.Println("ok", worker, strings.Join(received, " "))
	if len(entries) == 0 {
		return nil
	}
	_, err = client.DeleteMessageBatch(ctx, &sqs.DeleteMessageBatchInput{QueueUrl: queue, Entries: entries})
	if err == nil {
		fmt.Println("ok", worker)
	}
	return err
}

func main() {
	for worker, step := range []func(int, int) error{receive, send, send} {
		go func() {
			for number := 0; ; number++ {
				if err := step(worker, number); err != nil {
					fmt.Println("error", worker, err)
				}
				time.Sleep(80 * time.Millisecond)
			}
		}()
	}
	select {}
}
