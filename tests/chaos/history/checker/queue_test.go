package main

import "testing"

func TestQueue(t *testing.T) {
	receive := func(value string, receipt int64, delivery int) operation {
		return operation{Kind: "receive", Value: value, Receipt: receipt, Delivery: delivery, Lifetime: lifetime}
	}
	use := func(kind string, receipt int64) operation {
		return operation{Kind: kind, Value: "a", Receipt: receipt, Lifetime: lifetime}
	}
	a, b := operation{Kind: "send", Value: "a"}, operation{Kind: "send", Value: "b"}
	getA, getAAgain, getB := receive("a", 1, 1), receive("a", 2, 2), receive("b", 3, 1)
	ack, nack, drained := use("ack", 1), use("nack", 1), operation{Kind: "drained"}
	empty, unknownReceive := receive("", 0, 0).is(refused), receive("", 0, 0).is(unknown)

	check(t, "queue", []example{
		{"a message is delivered", accepted, of(a, getA, empty, ack, drained)},
		{"a message is lost", rejected, of(a, drained)},
		{"a message is lost in flight", rejected, of(a, getA, empty.at(500, 501), drained)},
		{"a message is invented", rejected, of(getA)},
		{"a ready message is not found", rejected, of(a, empty)},
		{"an acknowledged message returns", rejected, of(a, getA, ack, getAAgain.at(500, 501))},
		{"a later message overtakes", rejected, of(a, b, getB)},
		{"concurrent sends have any order", accepted, of(a.at(1, 5), b.at(2, 6), getB, getA)},
		{"a message returns to the front", accepted, of(a, b, getA, nack, getAAgain, getB)},
		{"a message returns to the end", rejected, of(a, b, getA, nack, getB)},
		{"a delivery times out", accepted, of(a, getA, getAAgain.at(110, 111), ack.is(refused))},
		{"a delivery outlasts its visibility", accepted, of(a, getA, ack.at(500, 501), drained)},
		{"two consumers have one message", rejected, of(a, getA, getAAgain)},
		{"an extension is ignored", rejected, of(a, getA, use("extend", 1).at(50, 51), getAAgain.at(110, 111))},
		{"a current receipt is refused", rejected, of(a, getA, ack.is(refused))},
		{"an earlier receipt has an effect", rejected, of(a, getA, getAAgain.at(110, 111), ack)},
		{"a delivery is not counted", rejected, of(a, getA, nack, receive("a", 2, 1))},
		{"a delivery has reached nobody", rejected, of(a, getAAgain)},
		{"an unknown send never happens", accepted, of(a.is(unknown), empty, drained)},
		{"an unknown send happens late", accepted, of(a.is(unknown), b, getB, empty, getA)},
		{"an unknown send is delivered and lost", rejected, of(a.is(unknown), getA, nack, drained)},
		{"an unknown receive takes a message", accepted, of(unknownReceive, a, b, getB, getAAgain.at(200, 201))},
		{"an unknown receive takes two messages", rejected, of(a, b, unknownReceive, empty)},
		{"an unknown receive hides no loss", rejected, of(a, unknownReceive, empty, drained)},
		{"an unknown ack happens", accepted, of(a, getA, ack.is(unknown), drained)},
		{"an unknown ack never happens", accepted, of(a, getA, ack.is(unknown), getAAgain.at(110, 111))},
		{"an unknown nack happens", accepted, of(a, getA, nack.is(unknown), empty, getAAgain)},
		{"an unknown nack hides no loss", rejected, of(a, getA, nack.is(unknown), drained)},
	})
}
