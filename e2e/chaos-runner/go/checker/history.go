package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"sort"

	"github.com/anishathalye/porcupine"
)

// Record is one client operation, stored as one line of a history.
type Record struct {
	Client   int    `json:"client"`
	Protocol string `json:"door"`
	Node     string `json:"node"`
	// Key names one object: "documents/ID" or "numbers/KEY". Other keys are not checked here.
	Key string `json:"key"`
	// Call and Return are nanoseconds on a shared monotonic clock. Return is nil if the client stopped waiting.
	Call   int64  `json:"call"`
	Return *int64 `json:"return,omitempty"`
	// Kind is get, put or delete for a document, and read, set or add for a number.
	Kind string `json:"kind"`
	// Value is the written value or the increment.
	Value int64 `json:"value,omitempty"`
	// When is the precondition: "" for none, "absent", or a revision.
	When string `json:"when,omitempty"`
	// Result is ok, conflict, missing, unknown or failed.
	Result string `json:"result"`
	// Revision is the written or current revision of the document. It is empty if the document does not exist.
	Revision string `json:"revision,omitempty"`
	// Found is the value read, or the sum after an add. It is nil if the object does not exist.
	Found *int64 `json:"found,omitempty"`
}

const (
	ok       = "ok"
	conflict = "conflict"
	missing  = "missing"
	unknown  = "unknown"
	failed   = "failed"
)

// forever is the end time of an operation whose outcome is unknown.
const forever = math.MaxInt64

// isWrite reports whether the operation can change the object.
func (r *Record) isWrite() bool {
	return r.Kind != "get" && r.Kind != "read"
}

// end returns the time at which the client learned the outcome.
func (r *Record) end() int64 {
	if r.Result == unknown || r.Return == nil {
		return forever
	}
	return *r.Return
}

func (r *Record) operation() porcupine.Operation {
	return porcupine.Operation{ClientId: r.Client, Input: r, Output: r, Call: r.Call, Return: r.end()}
}

func (r *Record) validate() error {
	switch r.Kind {
	case "get", "put", "delete", "read", "set", "add", "append":
	default:
		return fmt.Errorf("kind is %q: it must be get, put, delete, read, set, add or append", r.Kind)
	}
	switch r.Result {
	case ok, conflict, missing, unknown, failed:
	default:
		return fmt.Errorf("result is %q: it must be ok, conflict, missing, unknown or failed", r.Result)
	}
	if r.Result != unknown && r.Return == nil {
		return fmt.Errorf("return is missing, and result is %q", r.Result)
	}
	if r.Return != nil && *r.Return < r.Call {
		return fmt.Errorf("return is %d, before call, %d", *r.Return, r.Call)
	}
	return nil
}

// Object holds all operations on one key.
type Object struct {
	Key     string
	Records []*Record
}

// readHistory groups a history by key. It omits failed operations and reads with an unknown result, which neither
// change nor reveal any state.
func readHistory(input io.Reader) ([]Object, error) {
	scanner := bufio.NewScanner(input)
	scanner.Buffer(make([]byte, 1<<16), 1<<24)
	byKey := map[string][]*Record{}
	for line := 1; scanner.Scan(); line++ {
		record := &Record{}
		if err := json.Unmarshal(scanner.Bytes(), record); err != nil {
			return nil, fmt.Errorf("line %d is not a valid operation: %w", line, err)
		}
		if err := record.validate(); err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		if record.Kind == "append" || record.Result == failed || record.Result == unknown && !record.isWrite() {
			continue
		}
		byKey[record.Key] = append(byKey[record.Key], record)
	}
	if err := scanner.Err(); err != nil {
		return nil, err
	}
	objects := make([]Object, 0, len(byKey))
	for key, records := range byKey {
		sort.SliceStable(records, func(i, j int) bool { return records[i].Call < records[j].Call })
		objects = append(objects, Object{key, records})
	}
	sort.Slice(objects, func(i, j int) bool { return objects[i].Key < objects[j].Key })
	return objects, nil
}
