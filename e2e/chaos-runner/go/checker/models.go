package main

import (
	"fmt"
	"strings"

	"github.com/anishathalye/porcupine"
)

// state is the value of an object, if it exists. A document's value is the unique number of the write that produced it.
type state struct {
	exists bool
	value  int64
}

func (s state) String() string {
	if !s.exists {
		return "nothing"
	}
	return fmt.Sprint(s.value)
}

// model builds a porcupine model from a step function. It allows rollbacks only if there are windows, because they slow
// down the search.
func model(step func(s state, r *Record) (bool, state), windows []Window) porcupine.Model {
	if len(windows) > 0 {
		return rollbackModel(step)
	}
	return porcupine.Model{
		Init: func() any { return state{} },
		Step: func(s, input, _ any) (bool, any) {
			valid, next := step(s.(state), input.(*Record))
			return valid, next
		},
		DescribeOperation: func(input, _ any) string { return input.(*Record).String() },
		DescribeState:     func(s any) string { return s.(state).String() },
	}
}

// numbers models counters with read, set and add. An unset counter starts at 0.
func numbers(windows []Window) (porcupine.Model, error) {
	return model(func(s state, r *Record) (bool, state) {
		switch r.Kind {
		case "read":
			return (r.Found != nil) == s.exists && (!s.exists || *r.Found == s.value), s
		case "set":
			return true, state{true, r.Value}
		default:
			sum := s.value + r.Value
			return r.Result == unknown || r.Found != nil && *r.Found == sum, state{true, sum}
		}
	}, windows), nil
}

// documents models put, delete and get with revisions. Writes and revisions map one to one, so a duplicated write or a
// reused revision is detected here, before the search. A write in flight during a forced failover may have two
// revisions: the first is rolled back together with its deduplication record, and the retry creates the second.
func documents(records []*Record, windows []Window) (porcupine.Model, error) {
	revisionOf, writeOf := map[int64]string{}, map[string]int64{}
	secondRevisionOf := map[int64]string{}
	mayRollBack := map[int64]bool{}
	for _, r := range records {
		for _, window := range windows {
			if r.Kind == "put" && window.overlaps(r) {
				mayRollBack[r.Value] = true
			}
		}
	}
	recordRevision := func(value int64, revision string) error {
		if known, isKnown := revisionOf[value]; isKnown && known != revision {
			other, isOther := secondRevisionOf[value]
			if !mayRollBack[value] || isOther && other != revision {
				return fmt.Errorf("write %d has two revisions, %s and %s: it was applied twice", value, known, revision)
			}
			secondRevisionOf[value] = known
		}
		if known, isKnown := writeOf[revision]; isKnown && known != value {
			return fmt.Errorf("revision %s belongs to two writes, %d and %d", revision, known, value)
		}
		revisionOf[value], writeOf[revision] = revision, value
		return nil
	}
	for _, r := range records {
		switch {
		case r.Kind == "put" && r.Result == ok:
			if err := recordRevision(r.Value, r.Revision); err != nil {
				return porcupine.Model{}, err
			}
		case r.Kind == "get" && r.Found != nil:
			if err := recordRevision(*r.Found, r.Revision); err != nil {
				return porcupine.Model{}, err
			}
		}
	}
	// isAt reports whether the document can be at the revision. "" means that the document does not exist.
	isAt := func(s state, revision string) bool {
		if revision == "" || !s.exists {
			return revision == "" && !s.exists
		}
		known, isKnown := revisionOf[s.value]
		if isKnown {
			other, isOther := secondRevisionOf[s.value]
			return known == revision || isOther && other == revision
		}
		// No client observed this write's revision, so it can be any revision that belongs to no other write.
		_, isOfAnother := writeOf[revision]
		return !isOfAnother
	}
	preconditionHolds := func(s state, r *Record) bool {
		switch r.When {
		case "":
			return r.Kind != "delete" || s.exists
		case "absent":
			return !s.exists
		default:
			return s.exists && isAt(s, r.When)
		}
	}
	return model(func(s state, r *Record) (bool, state) {
		next := state{r.Kind == "put", r.Value}
		if r.Kind == "delete" {
			next = state{}
		}
		switch {
		case r.Kind == "get":
			return (r.Found != nil) == s.exists && (!s.exists || *r.Found == s.value), s
		case r.Result == ok:
			return preconditionHolds(s, r), next
		case r.Result == unknown && preconditionHolds(s, r):
			return true, next
		case r.Result == unknown:
			return true, s
		case r.Result == missing:
			return !s.exists, s
		default:
			return !preconditionHolds(s, r) && isAt(s, r.Revision), s
		}
	}, windows), nil
}

// modelOf selects the model of an object by its key prefix.
func modelOf(object Object, windows []Window) (porcupine.Model, error) {
	kind, _, _ := strings.Cut(object.Key, "/")
	switch kind {
	case "documents":
		return documents(object.Records, windows)
	case "numbers":
		return numbers(windows)
	default:
		return porcupine.Model{}, fmt.Errorf("key is %q: it must begin with documents/ or numbers/", object.Key)
	}
}

// String formats the operation for reports.
func (r *Record) String() string {
	switch r.Kind {
	case windowStart:
		return "rollback window starts"
	case rollback:
		return "possible rollback"
	case windowEnd:
		return "rollback window ends"
	}
	request := r.Kind
	switch r.Kind {
	case "put", "set", "add":
		request += fmt.Sprintf(" %d", r.Value)
	}
	switch r.When {
	case "":
	case "absent":
		request += " if absent"
	default:
		request += " if at " + r.When
	}
	response := r.Result
	switch {
	case r.Found != nil:
		response = fmt.Sprint(*r.Found)
	case r.Result == ok && !r.isWrite():
		response = "nothing"
	}
	if r.Revision != "" {
		response += " @" + r.Revision
	}
	return request + " -> " + response
}
