package main

import (
	"fmt"
	"io"
	"runtime"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// Outcome is the result of checking one object.
type Outcome struct {
	Object Object
	// Result is Ok, Illegal, or Unknown if the search timed out.
	Result porcupine.CheckResult
	// Reason explains a violation that was detected without a search.
	Reason string
	// Counterexample is the smallest non-linearizable part of the history that shrinking found.
	Counterexample []*Record
}

func checkLinearizable(model porcupine.Model, records []*Record, limit time.Duration) porcupine.CheckResult {
	operations := make([]porcupine.Operation, len(records))
	for i, record := range records {
		operations[i] = record.operation()
	}
	return porcupine.CheckOperationsTimeout(model, operations, limit)
}

func check(object Object, windows []Window, limit time.Duration) Outcome {
	model, err := modelOf(object, windows)
	if err != nil {
		return Outcome{object, porcupine.Illegal, err.Error(), nil}
	}
	object.Records = withWindows(object.Records, windows)
	result := checkLinearizable(model, object.Records, limit)
	outcome := Outcome{Object: object, Result: result}
	if result == porcupine.Illegal {
		outcome.Counterexample = shrink(model, object.Records, limit)
	}
	return outcome
}

// truncate returns the history as of the given time. Writes still in flight at that time get an unknown result.
func truncate(records []*Record, cutoff int64) []*Record {
	var known []*Record
	for _, record := range records {
		switch {
		case record.Call > cutoff:
		case record.end() <= cutoff:
			known = append(known, record)
		case record.isWrite():
			pending := *record
			pending.Result, pending.Return, pending.Found, pending.Revision = unknown, nil, nil, ""
			known = append(known, &pending)
		}
	}
	return known
}

// shrink truncates the history at the first impossible response, then removes the read-only operations that the
// violation does not need. This is sound: a history that is illegal without a read is also illegal with it.
func shrink(model porcupine.Model, records []*Record, limit time.Duration) []*Record {
	isIllegal := func(part []*Record) bool { return checkLinearizable(model, part, limit) == porcupine.Illegal }
	var ends []int64
	for _, record := range records {
		if record.end() != forever {
			ends = append(ends, record.end())
		}
	}
	slices.Sort(ends)
	first := sort.Search(len(ends), func(i int) bool { return isIllegal(truncate(records, ends[i])) })
	if first == len(ends) {
		return records
	}
	part := truncate(records, ends[first])
	for i := 0; i < len(part); {
		readOnly := !part[i].isWrite() || part[i].Result == conflict || part[i].Result == missing
		without := slices.Delete(slices.Clone(part), i, i+1)
		if readOnly && isIllegal(without) {
			part = without
		} else {
			i++
		}
	}
	return part
}

// checkAll checks objects in parallel.
func checkAll(objects []Object, windows []Window, limit time.Duration) []Outcome {
	outcomes := make([]Outcome, len(objects))
	permits := make(chan struct{}, runtime.NumCPU())
	var all sync.WaitGroup
	for i, object := range objects {
		all.Add(1)
		permits <- struct{}{}
		go func() {
			defer all.Done()
			outcomes[i] = check(object, windows, limit)
			<-permits
		}()
	}
	all.Wait()
	return outcomes
}

// report describes a violation or a timeout. It writes nothing for a linearizable object.
func (v Outcome) report(output io.Writer, limit time.Duration) {
	switch {
	case v.Result == porcupine.Ok:
		return
	case v.Result == porcupine.Unknown:
		fmt.Fprintf(output, "%s: inconclusive: the search of %d operations timed out after %v; raise -limit\n", v.Object.Key, len(v.Object.Records), limit)
		return
	case v.Reason != "":
		fmt.Fprintf(output, "%s: illegal: %s\n", v.Object.Key, v.Reason)
		return
	}
	fmt.Fprintf(output, "%s: illegal: no order of these %d of its %d operations is consistent with their responses:\n",
		v.Object.Key, len(v.Counterexample), len(v.Object.Records))
	for _, record := range v.Counterexample {
		end := "open"
		if record.end() != forever {
			end = fmt.Sprintf("%.6f", float64(record.end())/1e9)
		}
		fmt.Fprintf(output, "  %12.6f .. %-12s client %-3d %-9s %-4s %s\n",
			float64(record.Call)/1e9, end, record.Client, record.Protocol, record.Node, record)
	}
}
