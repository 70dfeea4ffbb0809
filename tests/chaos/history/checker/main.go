// Checks recorded operations with Porcupine: `checker FILE FOLDER`.
//
// The program prints one line of JSON for each key, lock and queue. It draws the first failures in FOLDER.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// A history is undecided after this time.
	searchTimeMax = time.Minute
	// The check ends after this number of failures, because each one may take `searchTimeMax`.
	failuresMax = 3
)

var results = map[porcupine.CheckResult]string{
	porcupine.Ok: "accepted", porcupine.Illegal: "rejected", porcupine.Unknown: "undecided",
}

// A subject is the key, lock or queue of a history.
type subject struct{ model, name string }

// A decision is one line of the output. porcupine.py describes its fields.
type decision struct {
	Model      string `json:"model"`
	Name       string `json:"name"`
	Result     string `json:"result"`
	Operations int    `json:"operations"`
	Unknown    int    `json:"unknown"`
	Obstacle   string `json:"obstacle"`
	Picture    string `json:"picture"`
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: checker FILE FOLDER")
	}
	operations, err := read(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	histories, failures := partition(operations), 0
	for _, s := range inOrder(histories) {
		d, err := decide(s, histories[s], os.Args[2])
		if err == nil {
			err = json.NewEncoder(os.Stdout).Encode(d)
		}
		if err != nil {
			log.Fatal(err)
		}
		if d.Result != results[porcupine.Ok] {
			if failures++; failures == failuresMax {
				return
			}
		}
	}
}

func read(path string) ([]operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	decoder := json.NewDecoder(file)
	// A misspelt field would silently turn a check off.
	decoder.DisallowUnknownFields()
	var operations []operation
	for decoder.More() {
		var o operation
		if err := decoder.Decode(&o); err != nil {
			return nil, err
		}
		if !slices.Contains([]string{succeeded, refused, unknown, notExecuted}, o.Outcome) {
			return nil, fmt.Errorf("an operation has the invalid outcome %q", o.Outcome)
		}
		operations = append(operations, o)
	}
	return operations, nil
}

func partition(operations []operation) map[subject][]operation {
	histories := windows(operations, "acquire", "tokens")
	maps.Copy(histories, windows(operations, "receive", "receipts"))
	for _, o := range operations {
		s := subject{o.Model, o.Name}
		histories[s] = append(histories[s], o)
	}
	return histories
}

// inOrder sorts the histories by their start, because an early failure may be the cause of the later ones.
func inOrder(histories map[subject][]operation) []subject {
	return slices.SortedFunc(maps.Keys(histories), func(a, b subject) int {
		return cmp.Compare(histories[a][0].Call, histories[b][0].Call)
	})
}

func decide(s subject, operations []operation, folder string) (decision, error) {
	m := models[s.model]
	history := m.history(operations)
	result, info := porcupine.CheckOperationsVerbose(m.Model, history, searchTimeMax)
	d := decision{Model: s.model, Name: s.name, Result: results[result], Operations: len(history)}
	for _, each := range history {
		if each.Input.(operation).Outcome == unknown {
			d.Unknown++
		}
	}
	if result == porcupine.Ok {
		return d, nil
	}
	d.Obstacle, d.Picture = obstacle(history, info), filepath.Join(folder, s.model+"-"+s.name+".html")
	return d, porcupine.VisualizePath(m.Model, info, d.Picture)
}

// obstacle describes the operation that ends first among those that the longest legal order lacks.
func obstacle(history []porcupine.Operation, info porcupine.LinearizationInfo) string {
	var longest []int
	for _, order := range info.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	var missing []porcupine.Operation
	for index, each := range history {
		if !slices.Contains(longest, index) {
			missing = append(missing, each)
		}
	}
	if len(missing) == 0 {
		return ""
	}
	first := slices.MinFunc(missing, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	o := first.Input.(operation)
	return o.String() + "; " + o.origin()
}
