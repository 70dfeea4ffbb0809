package main

import "strconv"

// Tokens rise across all locks, and receipts across all queues. Porcupine needs memory in the square of a history's
// length, so the grants and the deliveries are cut into windows. Each window overlaps half of the next one.
const windowLength = 1_000

func stepOfTokens(highest int64, o operation) (int64, bool) {
	return o.Token, o.Token > highest
}

func stepOfReceipts(highest int64, o operation) (int64, bool) {
	return o.Receipt, o.Receipt > highest
}

// windows returns the successful operations of one kind as the histories of the model.
func windows(operations []operation, kind, model string) map[subject][]operation {
	var chosen []operation
	for _, o := range operations {
		if o.Kind == kind && o.Outcome == succeeded {
			chosen = append(chosen, o)
		}
	}
	histories := map[subject][]operation{}
	for first := 0; first < len(chosen); first += windowLength / 2 {
		histories[subject{model, "from-" + strconv.Itoa(first)}] = chosen[first:min(first+windowLength, len(chosen))]
	}
	return histories
}
