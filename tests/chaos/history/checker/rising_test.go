package main

import (
	"testing"
	"time"
)

func TestRisingNumbers(t *testing.T) {
	for model, numbered := range map[string]func(int64) operation{
		"tokens":   func(number int64) operation { return operation{Token: number} },
		"receipts": func(number int64) operation { return operation{Receipt: number} },
	} {
		check(t, model, []example{
			{model + " rise", accepted, of(numbered(1), numbered(5))},
			{model + " arrive in another order", accepted, of(numbered(2).at(1, 3), numbered(1).at(2, 4))},
			{model + " fall", rejected, of(numbered(2), numbered(1))},
			{model + " repeat", rejected, of(numbered(1).at(1, 3), numbered(1).at(2, 4))},
		})
	}
}

func TestTokensThatStartAgainAtTheEndOfAWindowAreRejected(t *testing.T) {
	var grants []operation
	for index := range time.Duration(2 * windowLength) {
		grant := operation{Kind: "acquire", Outcome: succeeded, Token: int64(1 + index%windowLength)}
		grants = append(grants, grant.at(2*index, 2*index+1))
	}

	for s, window := range windows(grants, "acquire", "tokens") {
		if d, _ := decide(s, window, t.TempDir()); d.Result == rejected {
			return
		}
	}
	t.Error("all windows are accepted")
}
