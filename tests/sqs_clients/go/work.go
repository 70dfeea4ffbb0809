// The workload of ../test_languages.py, using the AWS SDK for Go.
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

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

type work struct {
	client *sqs.Client
	queue  *string
	began  time.Time

	mutex    sync.Mutex
	isOver   bool
	Sent     [][]any `json:"sent"`
	Received [][]any `json:"received"`
	Deleted  [][]any `json:"deleted"`
}

func (w *work) note(list *[][]any, what ...any) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	*list = append(*list, what)
}

func (w *work) done() (int, bool) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return len(w.Deleted), w.isOver
}

func (w *work) round(worker, body string) error {
	ctx := context.Background()
	put, err := w.client.SendMessage(ctx, &sqs.SendMessageInput{
		QueueUrl: w.queue, MessageBody: &body,
		MessageAttributes: map[string]types.MessageAttributeValue{
			"worker": {DataType: aws.String("String"), StringValue: &worker},
		},
	})
	if err != nil {
		return err
	}
	w.note(&w.Sent, *put.MessageId, body)
	asked := time.Since(w.began).Seconds()
	answer, err := w.client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl: w.queue, MaxNumberOfMessages: 10, WaitTimeSeconds: 1, MessageAttributeNames: []string{"All"},
	})
	if err != nil {
		return err
	}
	for _, message := range answer.Messages {
		w.note(&w.Received, *message.MessageId, *message.Body, asked)
		gone := &sqs.DeleteMessageInput{QueueUrl: w.queue, ReceiptHandle: message.ReceiptHandle}
		if _, err := w.client.DeleteMessage(ctx, gone); err != nil {
			return err
		}
		w.note(&w.Deleted, *message.MessageId, time.Since(w.began).Seconds())
	}
	return nil
}

func (w *work) waitFor(more int) {
	before, _ := w.done()
	for now := before; now < before+more; now, _ = w.done() {
		time.Sleep(10 * time.Millisecond)
	}
}

func main() {
	rounds, _ := strconv.Atoi(os.Args[2])
	settings, err := config.LoadDefaultConfig(context.Background())
	if err != nil {
		panic(err)
	}
	w := &work{client: sqs.NewFromConfig(settings), queue: &os.Args[1], began: time.Now()}
	var workers sync.WaitGroup
	for index := range 3 {
		workers.Add(1)
		go func() {
			defer workers.Done()
			worker := fmt.Sprintf("worker%d", index)
			for number := 0; ; number++ {
				if _, isOver := w.done(); isOver {
					return
				}
				if err := w.round(worker, fmt.Sprintf("%s:%d", worker, number)); err != nil {
					fmt.Fprintln(os.Stderr, err)
					time.Sleep(50 * time.Millisecond)
				}
			}
		}()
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
