package main

import (
	"strings"
	"testing"
	"time"
)

// history builds a JSON history by adding a common prefix to each line.
func history(lines ...string) string {
	var all strings.Builder
	for _, line := range lines {
		all.WriteString(`{"client":1,"door":"http","node":"n1","key":"` + line + "}\n")
	}
	return all.String()
}

func runChecker(t *testing.T, lines ...string) (summary, string) {
	t.Helper()
	var output strings.Builder
	found, err := run(strings.NewReader(history(lines...)), nil, &output, 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	return found, output.String()
}

func assertLegal(t *testing.T, lines ...string) {
	t.Helper()
	if found, output := runChecker(t, lines...); found.Illegal+found.Unknown > 0 {
		t.Errorf("want a legal history, got %+v: %s", found, output)
	}
}

func assertIllegal(t *testing.T, reason string, lines ...string) {
	t.Helper()
	found, output := runChecker(t, lines...)
	if found.Illegal != 1 || !strings.Contains(output, reason) {
		t.Errorf("want an illegal history (%s), got %+v: %s", reason, found, output)
	}
}

func TestDocuments(t *testing.T) {
	assertLegal(t,
		`documents/a","kind":"get","call":1,"return":2,"result":"ok"`,
		`documents/a","kind":"put","call":3,"return":9,"value":1,"result":"ok","revision":"r1"`,
		// A read concurrent with the write may see either state.
		`documents/a","kind":"get","call":4,"return":5,"result":"ok"`,
		`documents/a","kind":"get","call":6,"return":8,"result":"ok","found":1,"revision":"r1"`,
		`documents/a","kind":"put","call":10,"return":11,"value":2,"when":"r1","result":"ok","revision":"r2"`,
		`documents/a","kind":"put","call":12,"return":13,"value":3,"when":"r1","result":"conflict","revision":"r2"`,
		`documents/a","kind":"put","call":12,"return":13,"value":4,"when":"absent","result":"conflict","revision":"r2"`,
		`documents/a","kind":"delete","call":14,"return":15,"when":"r2","result":"ok"`,
		`documents/a","kind":"put","call":16,"return":17,"value":5,"when":"r2","result":"conflict"`,
		`documents/a","kind":"delete","call":16,"return":17,"result":"missing"`,
		`documents/a","kind":"put","call":18,"return":19,"value":6,"when":"absent","result":"ok","revision":"r6"`,
	)
}

func TestStaleReadIsIllegal(t *testing.T) {
	assertIllegal(t, "no order of these 3 of its 5 operations",
		`documents/a","kind":"put","call":1,"return":2,"value":1,"result":"ok","revision":"r1"`,
		`documents/a","kind":"get","call":3,"return":4,"result":"ok","found":1,"revision":"r1"`,
		`documents/a","kind":"put","call":5,"return":6,"value":2,"result":"ok","revision":"r2"`,
		`documents/a","kind":"get","call":7,"return":8,"result":"ok","found":1,"revision":"r1"`,
		`documents/a","kind":"get","call":9,"return":10,"result":"ok","found":2,"revision":"r2"`,
	)
}

func TestLostWriteIsIllegal(t *testing.T) {
	assertIllegal(t, "no order of these",
		`documents/a","kind":"put","call":1,"return":2,"value":1,"result":"ok","revision":"r1"`,
		`documents/a","kind":"put","call":3,"return":4,"value":2,"result":"ok","revision":"r2"`,
		`documents/a","kind":"delete","call":5,"return":6,"when":"r1","result":"ok"`,
	)
	assertIllegal(t, "no order of these 2 of its 2",
		`documents/a","kind":"put","call":1,"return":2,"value":1,"result":"ok","revision":"r1"`,
		`documents/a","kind":"get","call":5,"return":6,"result":"ok"`,
	)
}

func TestWriteWithUnknownResultMayApply(t *testing.T) {
	begin := []string{
		`documents/a","kind":"put","call":1,"return":2,"value":1,"result":"ok","revision":"r1"`,
		`documents/a","kind":"put","call":3,"value":2,"when":"r1","result":"unknown"`,
	}
	assertLegal(t, append(begin, `documents/a","kind":"get","call":5,"return":6,"result":"ok","found":1,"revision":"r1"`)...)
	assertLegal(t, append(begin, `documents/a","kind":"get","call":5,"return":6,"result":"ok","found":2,"revision":"r2"`)...)
	// The write may apply late, but must not disappear afterwards.
	assertLegal(t, append(begin,
		`documents/a","kind":"get","call":5,"return":6,"result":"ok","found":1,"revision":"r1"`,
		`documents/a","kind":"get","call":7,"return":8,"result":"ok","found":2,"revision":"r2"`)...)
	assertIllegal(t, "no order", append(begin,
		`documents/a","kind":"get","call":5,"return":6,"result":"ok","found":2,"revision":"r2"`,
		`documents/a","kind":"get","call":7,"return":8,"result":"ok","found":1,"revision":"r1"`)...)
	// The write cannot apply if its precondition never held.
	assertIllegal(t, "no order",
		`documents/b","kind":"put","call":1,"value":2,"when":"r0","result":"unknown"`,
		`documents/b","kind":"get","call":5,"return":6,"result":"ok","found":2,"revision":"r2"`,
	)
	// A conflict may report an unobserved revision only if a write with an unknown result can explain it.
	assertLegal(t,
		`documents/c","kind":"put","call":1,"value":2,"result":"unknown"`,
		`documents/c","kind":"put","call":5,"return":6,"value":3,"when":"absent","result":"conflict","revision":"r2"`,
	)
	assertIllegal(t, "no order",
		`documents/d","kind":"put","call":1,"return":2,"value":1,"result":"ok","revision":"r1"`,
		`documents/d","kind":"put","call":5,"return":6,"value":3,"when":"absent","result":"conflict","revision":"r2"`,
	)
}

func TestFailedWriteMustNotApply(t *testing.T) {
	assertIllegal(t, "no order",
		`documents/a","kind":"put","call":1,"return":2,"value":1,"result":"failed"`,
		`documents/a","kind":"get","call":5,"return":6,"result":"ok","found":1,"revision":"r1"`,
	)
}

func TestDuplicatedWriteIsIllegal(t *testing.T) {
	assertIllegal(t, "two revisions",
		`documents/a","kind":"put","call":1,"return":9,"value":1,"result":"ok","revision":"r2"`,
		`documents/a","kind":"get","call":3,"return":4,"result":"ok","found":1,"revision":"r1"`,
	)
	assertIllegal(t, "two writes",
		`documents/a","kind":"put","call":1,"return":2,"value":1,"result":"ok","revision":"r1"`,
		`documents/a","kind":"put","call":3,"return":4,"value":2,"result":"ok","revision":"r1"`,
	)
}

func TestNumbers(t *testing.T) {
	assertLegal(t,
		`numbers/a","kind":"read","call":1,"return":2,"result":"ok"`,
		`numbers/a","kind":"add","call":3,"return":8,"value":1,"result":"ok","found":2`,
		`numbers/a","kind":"add","call":4,"return":7,"value":1,"result":"ok","found":1`,
		`numbers/a","kind":"set","call":9,"return":10,"value":100,"result":"ok"`,
		`numbers/a","kind":"add","call":11,"value":5,"result":"unknown"`,
		`numbers/a","kind":"read","call":12,"return":13,"result":"ok","found":100`,
		`numbers/a","kind":"read","call":14,"return":15,"result":"ok","found":105`,
	)
	assertLegal(t, `numbers/a","kind":"add","call":1,"return":2,"value":1,"result":"ok","found":1`,
		`numbers/b","kind":"add","call":1,"return":2,"value":1,"result":"ok","found":1`)
}

func TestDoubleIncrementIsIllegal(t *testing.T) {
	assertIllegal(t, "no order of these 2 of its 2",
		`numbers/a","kind":"add","call":1,"return":2,"value":1,"result":"ok","found":1`,
		`numbers/a","kind":"read","call":3,"return":4,"result":"ok","found":2`,
	)
	assertIllegal(t, "no order",
		`numbers/a","kind":"add","call":1,"return":2,"value":1,"result":"ok","found":1`,
		`numbers/a","kind":"add","call":1,"return":2,"value":1,"result":"ok","found":1`,
	)
	// An increment with an unknown result applies at most once.
	assertIllegal(t, "no order",
		`numbers/a","kind":"add","call":1,"value":1,"result":"unknown"`,
		`numbers/a","kind":"read","call":3,"return":4,"result":"ok","found":2`,
	)
}

func TestSearchTimeoutIsInconclusive(t *testing.T) {
	lines := []string{}
	for range 24 {
		lines = append(lines, `numbers/a","kind":"add","call":1,"value":1,"result":"unknown"`,
			`numbers/a","kind":"set","call":1,"value":0,"result":"unknown"`)
	}
	lines = append(lines, `numbers/a","kind":"read","call":3,"return":4,"result":"ok","found":77`)
	var output strings.Builder
	found, err := run(strings.NewReader(history(lines...)), nil, &output, 100*time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	if found.Unknown != 1 || !strings.Contains(output.String(), "inconclusive") {
		t.Errorf("%+v: %s", found, output.String())
	}
}

func TestInvalidHistoryIsRejected(t *testing.T) {
	for line, reason := range map[string]string{
		`{`: "line 1 is not a valid operation",
		`{"key":"documents/a","kind":"jump","result":"ok"}`:                         `kind is "jump"`,
		`{"key":"documents/a","kind":"get","result":"fine"}`:                        `result is "fine"`,
		`{"key":"documents/a","kind":"get","result":"ok"}`:                          "return is missing",
		`{"key":"documents/a","kind":"get","call":5,"return":4,"result":"ok"}`:      "before call",
		`{"key":"documents/a","kind":"get","call":5,"return":6,"result":"unknown"}`: "",
	} {
		_, err := run(strings.NewReader(line), nil, &strings.Builder{}, time.Second)
		if reason == "" && err != nil || reason != "" && (err == nil || !strings.Contains(err.Error(), reason)) {
			t.Errorf("%s: %v", line, err)
		}
	}
}
