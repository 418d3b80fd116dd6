package main

import (
	"strings"
	"testing"
	"time"
)

// checkWithRollback asserts whether a history is legal when writes from time 10 onwards may be rolled back by time 20.
func checkWithRollback(t *testing.T, isLegal bool, lines ...string) {
	t.Helper()
	windows, err := readWindows(strings.NewReader(`{"begin":10,"end":20}`))
	if err != nil {
		t.Fatal(err)
	}
	var output strings.Builder
	totals, err := run(strings.NewReader(history(lines...)), windows, &output, 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	if (totals.Illegal == 0) != isLegal || totals.Unknown > 0 {
		t.Errorf("want legal = %v, got %+v: %s", isLegal, totals, output.String())
	}
}

func TestRollbackLosesOnlyTheLatestWrites(t *testing.T) {
	put := func(when, value, revision string) string {
		return `documents/a","kind":"put",` + when + `,"value":` + value + `,"result":"ok","revision":"` + revision + `"`
	}
	get := func(when, value, revision string) string {
		return `documents/a","kind":"get",` + when + `,"result":"ok","found":` + value + `,"revision":"` + revision + `"`
	}
	before := []string{
		put(`"call":1,"return":2`, "1", "r1"),
		put(`"call":11,"return":12`, "2", "r2"),
		get(`"call":13,"return":14`, "2", "r2"),
		put(`"call":15,"return":16`, "3", "r3"),
	}
	with := func(lines ...string) []string { return append(append([]string{}, before...), lines...) }
	// The rollback may lose no writes, the last write, or both writes since time 10.
	checkWithRollback(t, true, with(get(`"call":21,"return":22`, "3", "r3"))...)
	checkWithRollback(t, true, with(get(`"call":21,"return":22`, "2", "r2"))...)
	checkWithRollback(t, true, with(get(`"call":21,"return":22`, "1", "r1"))...)
	// It must not lose writes from before time 10.
	checkWithRollback(t, false, with(`documents/a","kind":"get","call":21,"return":22,"result":"ok"`)...)
	// It must not happen twice, or after the window.
	checkWithRollback(t, false, with(get(`"call":21,"return":22`, "2", "r2"), get(`"call":23,"return":24`, "1", "r1"))...)
	checkWithRollback(t, false, with(put(`"call":21,"return":22`, "4", "r4"), get(`"call":23,"return":24`, "3", "r3"))...)
	// A lost write must not reappear.
	checkWithRollback(t, false, with(get(`"call":21,"return":22`, "1", "r1"), get(`"call":23,"return":24`, "3", "r3"))...)
	// Reads must not alternate between the two incarnations.
	checkWithRollback(t, false, with(get(`"call":17,"return":18`, "2", "r2"), get(`"call":19,"return":20`, "3", "r3"))...)
}

func TestRetriedWriteMayApplyAgainAfterRollback(t *testing.T) {
	// The write is applied, read, rolled back, and applied again when the client retries.
	lines := []string{
		`documents/a","kind":"put","call":11,"return":21,"value":1,"result":"ok","revision":"r2"`,
		`documents/a","kind":"get","call":12,"return":13,"result":"ok","found":1,"revision":"r1"`,
	}
	checkWithRollback(t, true, lines...)
	assertIllegal(t, "two revisions", lines...)
	checkWithRollback(t, false, append(lines, `documents/a","kind":"get","call":22,"return":23,"result":"ok","found":1,"revision":"r3"`)...)
}

func TestCountersRollBack(t *testing.T) {
	lines := []string{
		`numbers/a","kind":"add","call":1,"return":2,"value":1,"result":"ok","found":1`,
		`numbers/a","kind":"add","call":11,"return":12,"value":1,"result":"ok","found":2`,
	}
	checkWithRollback(t, true, append(lines, `numbers/a","kind":"add","call":21,"return":22,"value":1,"result":"ok","found":2`)...)
	checkWithRollback(t, false, append(lines, `numbers/a","kind":"add","call":21,"return":22,"value":1,"result":"ok","found":1`)...)
}

func TestInvalidWindowsAreRejected(t *testing.T) {
	for line, reason := range map[string]string{`{`: "line 1 is not a valid window", `{"begin":2,"end":1}`: "before begin"} {
		if _, err := readWindows(strings.NewReader(line)); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: %v", line, err)
		}
	}
}
