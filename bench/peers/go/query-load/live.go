package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"pliantdb/bench/peers/internal/keepalive"
)

const (
	liveSchema = `
version: 1
collections:
  comments: {fields: {text: {type: string}}}
endpoints:
  comments: {from: comments, live: true}
`
	liveComments = 20
	liveWrites   = 50
	// Longer than the time within which the node coalesces writes, so that every evaluation is counted.
	livePause   = 200 * time.Millisecond
	liveTimeout = 30 * time.Second
)

// A liveRun has subscribers to one result. Each passes the data of its events to results.
type liveRun struct {
	writer  keepalive.Connection
	streams []io.Closer
	results chan string
}

func (run *liveRun) send(method, path, body string) error {
	_, err := run.writer.Send(*pliantURL, method, "/v1/live"+path, []byte(body))
	return err
}

func (run *liveRun) write(id int, text string) error {
	return run.send("PUT", fmt.Sprintf("/comments/%02d", id), fmt.Sprintf(`{"text":%q}`, text))
}

func (run *liveRun) prepare() error {
	err := run.send("PUT", "", "{}")
	if err == nil {
		err = run.send("POST", "/_schema/apply", liveSchema)
	}
	for id := 0; id < liveComments && err == nil; id++ {
		err = run.write(id, notes[id*100:][:100])
	}
	return err
}

// subscribe opens streams until there are total, and awaits their first results.
func (run *liveRun) subscribe(total int) error {
	for len(run.streams) < total {
		request, err := http.NewRequest("GET", "http://"+*pliantURL+"/api/live/comments", nil)
		if err != nil {
			return err
		}
		request.Header.Set("Accept", "text/event-stream")
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		run.streams = append(run.streams, response.Body)
		if response.StatusCode != http.StatusOK {
			problem, _ := io.ReadAll(response.Body)
			return fmt.Errorf("subscriber %d: %s: %s", len(run.streams), response.Status, problem)
		}
		go func() {
			for lines := bufio.NewScanner(response.Body); lines.Scan(); {
				if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
					run.results <- data
				}
			}
		}()
		if err := run.await(1, `"items"`); err != nil {
			return err
		}
	}
	return nil
}

func (run *liveRun) await(count int, text string) error {
	deadline := time.After(liveTimeout)
	for received := range count {
		select {
		case data := <-run.results:
			if !strings.Contains(data, text) {
				return fmt.Errorf("expected a result with %s, but got %s", text, data)
			}
		case <-deadline:
			return fmt.Errorf("only %d of %d subscribers got a result within %v", received, count, liveTimeout)
		}
	}
	return nil
}

// deliver returns the milliseconds from sending each write until the last subscriber has its result.
func (run *liveRun) deliver(writes int) ([]float64, error) {
	var times []float64
	for number := range writes {
		text, started := fmt.Sprintf("write %d of %d", number, writes), time.Now()
		if err := run.write(0, text); err != nil {
			return nil, err
		}
		if err := run.await(len(run.streams), text); err != nil {
			return nil, err
		}
		times = append(times, time.Since(started).Seconds()*1000)
		time.Sleep(livePause)
	}
	return times, nil
}

func numberAfter(text []byte, name string) (value float64, err error) {
	_, rest, _ := strings.Cut(string(text), "\n"+name)
	if _, err = fmt.Sscan(rest, &value); err != nil {
		return 0, fmt.Errorf("reading %s: %w", name, err)
	}
	return value, nil
}

func nodeMetric(name string) (float64, error) {
	text, err := new(keepalive.Connection).Send(*adminURL, "GET", "/metrics", nil)
	if err != nil {
		return 0, err
	}
	return numberAfter(text, name+" ")
}

func evaluations() (float64, error) { return nodeMetric("pliantdb_live_evaluations_total") }

func residentKiB() (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", *pliantPID))
	if err != nil {
		return 0, err
	}
	return numberAfter(text, "RssAnon:")
}

// growth returns by how much a value rises during work.
func growth(read func() (float64, error), work func() error) (float64, error) {
	before, err := read()
	if err == nil {
		err = work()
	}
	if err != nil {
		return 0, err
	}
	after, err := read()
	return after - before, err
}

// measureLive needs a fresh node, because reused memory would hide that of the subscribers.
func measureLive() error {
	run := liveRun{results: make(chan string, *subscribers)}
	defer func() {
		for _, stream := range run.streams {
			stream.Close()
		}
	}()
	warmUp := func(total, writes int) error {
		err := run.subscribe(total)
		if err == nil {
			_, err = run.deliver(writes)
		}
		return err
	}
	if err := run.prepare(); err != nil {
		return err
	}
	if err := warmUp(1, 5); err != nil {
		return err
	}
	memory, err := growth(residentKiB, func() error { return warmUp(*subscribers, 10) })
	if err != nil {
		return err
	}
	var times []float64
	evaluated, err := growth(evaluations, func() (err error) {
		times, err = run.deliver(liveWrites)
		return err
	})
	if err != nil {
		return err
	}
	for _, line := range []map[string]any{
		{"metric": "live.evaluations_per_write", "pliantdb": rounded(evaluated / liveWrites), "goal": 1, "met": evaluated <= liveWrites},
		{"metric": "live.last_subscriber_median_ms", "pliantdb": rounded(median(times))},
		{"metric": "live.last_subscriber_max_ms", "pliantdb": rounded(slices.Max(times))},
		{"metric": "live.memory_per_subscriber_kib", "pliantdb": rounded(memory / float64(max(*subscribers-1, 1)))},
	} {
		line["bench"], line["subscribers"] = "queries", *subscribers
		if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
			return err
		}
	}
	return nil
}
