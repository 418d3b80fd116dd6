package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"sort"
	"strings"

	"github.com/anishathalye/porcupine"
)

// Window is the interval of a forced failover, which starts a new incarnation of a group. Writes from Begin onwards may
// be rolled back, once, before End. Both are nanoseconds on the history's clock.
type Window struct {
	Begin int64 `json:"begin"`
	End   int64 `json:"end"`
}

// overlaps reports whether the operation was in flight during the window.
func (w Window) overlaps(r *Record) bool {
	return r.Call <= w.End && r.end() >= w.Begin
}

func readWindows(input io.Reader) ([]Window, error) {
	var windows []Window
	scanner := bufio.NewScanner(input)
	for line := 1; scanner.Scan(); line++ {
		var window Window
		if err := json.Unmarshal(scanner.Bytes(), &window); err != nil {
			return nil, fmt.Errorf("line %d is not a valid window: %w", line, err)
		}
		if window.End < window.Begin {
			return nil, fmt.Errorf("line %d: end is %d, before begin, %d", line, window.End, window.Begin)
		}
		windows = append(windows, window)
	}
	return windows, scanner.Err()
}

// Kinds of the synthetic records that represent a window. Between windowStart and windowEnd, a rollback may restore any
// state since windowStart.
const (
	windowStart = "windowStart"
	rollback    = "rollback"
	windowEnd   = "windowEnd"
)

// withWindows adds synthetic records for the windows that overlap at least one of the object's operations.
func withWindows(records []*Record, windows []Window) []*Record {
	marker := func(kind string, call, end int64) *Record {
		return &Record{Client: -1, Kind: kind, Call: call, Return: &end, Result: ok}
	}
	all := records
	for i := 0; i < len(windows); {
		// Overlapping windows merge into one interval with several rollbacks.
		merged, j := windows[i], i+1
		for ; j < len(windows) && windows[j].Begin <= merged.End; j++ {
			merged.End = max(merged.End, windows[j].End)
		}
		affected := false
		for _, r := range records {
			affected = affected || merged.overlaps(r)
		}
		if affected {
			all = append(all, marker(windowStart, merged.Begin, merged.Begin))
			for _, window := range windows[i:j] {
				all = append(all, marker(rollback, window.Begin, window.End))
			}
			all = append(all, marker(windowEnd, merged.End, merged.End))
		}
		i = j
	}
	sort.SliceStable(all, func(a, b int) bool { return all[a].Call < all[b].Call })
	return all
}

// branch is one possible state of an object. Inside a window, past lists its states since the window started, oldest
// first. It is a string so that branches are comparable.
type branch struct {
	current state
	past    string
}

func (b branch) pastStates() []state {
	var pastStates []state
	for _, text := range strings.Split(strings.TrimSuffix(b.past, ";"), ";") {
		var s state
		// The format matches state.encoded.
		if _, err := fmt.Sscanf(text, "%t:%d", &s.exists, &s.value); err == nil {
			pastStates = append(pastStates, s)
		}
	}
	return pastStates
}

func (b branch) next(s state) branch {
	if b.past != "" && s != b.current {
		b.past += s.encoded()
	}
	b.current = s
	return b
}

func (s state) encoded() string { return fmt.Sprintf("%t:%d;", s.exists, s.value) }

// rollbackModel builds a nondeterministic model that extends step with rollbacks.
func rollbackModel(step func(s state, r *Record) (bool, state)) porcupine.Model {
	all := porcupine.NondeterministicModel{
		Init: func() []any { return []any{branch{}} },
		Step: func(s, input, _ any) []any {
			b, r := s.(branch), input.(*Record)
			switch r.Kind {
			case windowStart:
				return []any{branch{b.current, b.current.encoded()}}
			case windowEnd:
				return []any{branch{b.current, ""}}
			case rollback:
				var next []any
				past := ""
				for _, s := range b.pastStates() {
					past += s.encoded()
					next = append(next, branch{s, past})
				}
				return next
			}
			valid, next := step(b.current, r)
			if !valid {
				return nil
			}
			return []any{b.next(next)}
		},
		DescribeOperation: func(input, _ any) string { return input.(*Record).String() },
		DescribeState:     func(s any) string { return s.(branch).current.String() },
	}
	return all.ToModel()
}
