package main

import (
	"fmt"
	"reflect"
	"time"

	"github.com/anishathalye/porcupine"
)

// A model is the sequential specification of one key, lock or queue.
type model struct {
	porcupine.Model
	// matters returns false for an operation that can neither break nor explain a history.
	matters func(operation) bool
	// end returns the time by which Porcupine must place the operation.
	end func(operation) time.Duration
}

var models = map[string]model{
	"cache":    {specify(register.step), mattersToRegister, operation.latest},
	"lock":     {specify(lock.step), mattersToLock, operation.latest},
	"queue":    {specify(queue.step), always, endInQueue},
	"tokens":   {specify(stepOfTokens), always, operation.latest},
	"receipts": {specify(stepOfReceipts), always, operation.latest},
}

func always(operation) bool { return true }

// specify adapts a step function to Porcupine. The initial state is the zero value. A step must not change the
// slices of its state, because Porcupine returns to earlier states.
func specify[State any](step func(State, operation) (State, bool)) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return *new(State) },
		Step: func(state, input, _ any) (bool, any) {
			next, isLegal := step(state.(State), input.(operation))
			return isLegal, next
		},
		Equal:                     reflect.DeepEqual,
		DescribeOperation:         func(input, _ any) string { return input.(operation).String() },
		DescribeState:             func(state any) string { return fmt.Sprintf("%+v", state) },
		DescribeOperationMetadata: func(origin any) string { return origin.(string) },
	}
}

// history converts the operations that matter to Porcupine's form.
func (m model) history(operations []operation) []porcupine.Operation {
	var history []porcupine.Operation
	// The picture has one row for each number.
	rows := map[int]int{}
	for _, o := range operations {
		if o.Outcome == notExecuted || !m.matters(o) {
			continue
		}
		if _, hasRow := rows[o.Client]; !hasRow {
			rows[o.Client] = len(rows)
		}
		history = append(history, porcupine.Operation{
			ClientId: rows[o.Client], Input: o, Call: int64(o.Call), Return: int64(m.end(o)), Metadata: o.origin(),
		})
	}
	return history
}
