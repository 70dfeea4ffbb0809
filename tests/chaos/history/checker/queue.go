package main

import (
	"cmp"
	"slices"
	"time"
)

// A queue has the messages that are not acknowledged yet.
//
// Two choices keep the search small. The state has no order of the messages, because Porcupine would have to guess
// the order of concurrent sends. It has the times of the sends instead. And an operation with an unknown outcome only
// notes what it may do. A later step uses that note if it needs an explanation.
type queue struct {
	// Messages is sorted by value, so that equal states have equal slices.
	Messages []message
	// UnknownReceives counts the receives with an unknown outcome that can each still explain one unseen delivery.
	UnknownReceives int
	// Now is the earliest time at which the latest step can have happened, as in a lock.
	Now time.Duration
}

type stage string

const (
	fresh    stage = "fresh"
	returned stage = "returned"
	// A delivery may outlast its visibility, so it stays in flight until an operation shows that it has ended.
	inFlight stage = "in flight"
)

type message struct {
	Value string
	Stage stage
	// The message became ready between these two times.
	SendCall, SendReturn time.Duration
	// MayBeAbsent is true after a send or an acknowledgement with an unknown outcome, until the next delivery.
	MayBeAbsent bool
	Deliveries  int
	// Receipt is 0 unless a client has seen the current delivery.
	Receipt int64
	// Deadline is the earliest time at which the current delivery may time out.
	Deadline time.Duration
}

// An operation with an unknown outcome leaves its note at its call, because it may take effect from then on.
func endInQueue(o operation) time.Duration {
	if o.Outcome == unknown {
		return o.Call
	}
	return o.Return
}

func (q queue) step(o operation) (queue, bool) {
	q.Messages, q.Now = slices.Clone(q.Messages), max(q.Now, o.Call)
	isLegal := true
	switch o.Kind {
	case "send":
		index, _ := q.find(o.Value)
		sent := message{Value: o.Value, Stage: fresh, SendCall: o.Call, SendReturn: o.latest()}
		sent.MayBeAbsent = o.Outcome == unknown
		q.Messages = slices.Insert(q.Messages, index, sent)
	case "receive":
		isLegal = q.receive(o)
	case "ack", "nack", "extend":
		isLegal = q.useReceipt(o)
	case "drained":
		isLegal = !slices.ContainsFunc(q.Messages, func(m message) bool { return !m.MayBeAbsent })
	default:
		panic("a queue has no operation " + o.Kind)
	}
	return q, isLegal && q.UnknownReceives >= 0 && q.Now <= o.latest()
}

func (q *queue) find(value string) (int, bool) {
	return slices.BinarySearchFunc(q.Messages, value, func(m message, value string) int {
		return cmp.Compare(m.Value, value)
	})
}

func (q *queue) receive(o operation) bool {
	if o.Outcome == unknown {
		q.UnknownReceives++
		return true
	}
	if o.Outcome == refused {
		q.skip(func(message) bool { return true })
		return true
	}
	index, exists := q.find(o.Value)
	if !exists {
		return false
	}
	m := &q.Messages[index]
	if m.Stage == fresh && o.Delivery == 1 {
		q.skip(func(other message) bool { return other.Stage == returned || other.SendReturn < m.SendCall })
	}
	unseen := o.Delivery - 1 - m.Deliveries
	q.UnknownReceives -= unseen
	q.Now = max(q.Now, m.Deadline)
	m.Stage, m.MayBeAbsent, m.Deliveries = inFlight, false, o.Delivery
	m.Receipt, m.Deadline = o.Receipt, o.deadline(q.Now)
	return unseen >= 0
}

// skip explains why a receive has passed the chosen ready messages: receives with unknown outcomes have taken them.
func (q *queue) skip(isChosen func(message) bool) {
	for index := range q.Messages {
		if m := &q.Messages[index]; m.Stage != inFlight && !m.MayBeAbsent && isChosen(*m) {
			m.Stage = inFlight
			m.Deliveries++
			q.UnknownReceives--
		}
	}
}

func (q *queue) useReceipt(o operation) bool {
	index, exists := q.find(o.Value)
	if !exists || q.Messages[index].Receipt != o.Receipt {
		return o.Outcome != succeeded
	}
	m := &q.Messages[index]
	switch {
	case o.Outcome == refused:
		q.Now = max(q.Now, m.Deadline)
		m.requeue()
	case o.Outcome == unknown && o.Kind == "ack":
		m.MayBeAbsent = true
	case o.Outcome == unknown && o.Kind == "nack":
		m.Deadline = 0
	case o.Outcome == unknown:
		m.Deadline = min(m.Deadline, o.deadline(q.Now))
	case o.Kind == "ack":
		q.Messages = slices.Delete(q.Messages, index, index+1)
	case o.Kind == "nack":
		m.requeue()
	default:
		m.Deadline = o.deadline(q.Now)
	}
	return true
}

func (m *message) requeue() {
	m.Stage, m.Receipt, m.Deadline = returned, 0, 0
}
