// Command checker verifies that a history of operations is linearizable, one object at a time, with porcupine
// (Athalye, https://github.com/anishathalye/porcupine; the search is that of Wing and Gong, with Lowe's cache).
//
// It reads one JSON Record per line, and prints each violation followed by a JSON summary. The exit status is 1 if an
// object is not linearizable or its search timed out, and 2 if the history cannot be read.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

type summary struct {
	Objects    int `json:"objects"`
	Operations int `json:"operations"`
	Largest    int `json:"largest"`
	Illegal    int `json:"illegal"`
	Unknown    int `json:"unknown"`
}

func run(input io.Reader, windows []Window, output io.Writer, limit time.Duration) (summary, error) {
	objects, err := readHistory(input)
	if err != nil {
		return summary{}, err
	}
	totals := summary{Objects: len(objects)}
	for _, outcome := range checkAll(objects, windows, limit) {
		totals.Operations += len(outcome.Object.Records)
		totals.Largest = max(totals.Largest, len(outcome.Object.Records))
		switch outcome.Result {
		case porcupine.Illegal:
			totals.Illegal++
		case porcupine.Unknown:
			totals.Unknown++
		}
		outcome.report(output, limit)
	}
	return totals, nil
}

func main() {
	limit := flag.Duration("limit", time.Minute, "search timeout per object")
	windowsPath := flag.String("windows", "", "file of intervals in which writes may be rolled back (one JSON Window per line)")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: checker [-limit 1m] [-windows FILE] HISTORY")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 1 {
		flag.Usage()
		os.Exit(2)
	}
	fail := func(err error) {
		fmt.Fprintln(os.Stderr, "checker:", err)
		os.Exit(2)
	}
	file, err := os.Open(flag.Arg(0))
	if err != nil {
		fail(err)
	}
	var windows []Window
	if *windowsPath != "" {
		file, err := os.Open(*windowsPath)
		if err != nil {
			fail(err)
		}
		if windows, err = readWindows(file); err != nil {
			fail(fmt.Errorf("%s: %w", *windowsPath, err))
		}
	}
	totals, err := run(file, windows, os.Stdout, *limit)
	if err != nil {
		fail(err)
	}
	line, err := json.Marshal(totals)
	if err != nil {
		fail(err)
	}
	fmt.Println(string(line))
	if totals.Illegal+totals.Unknown > 0 {
		os.Exit(1)
	}
}
