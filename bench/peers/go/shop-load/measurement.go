package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	warmUp    = 2 * time.Second
	maxWeight = 1000
)

// parseMix returns each request as often as its weight says.
func parseMix(mix string) ([]request, error) {
	var weighted []request
	for entry := range strings.SplitSeq(mix, ",") {
		name, number, _ := strings.Cut(entry, "=")
		request, isKnown := requests[name]
		weight, err := strconv.Atoi(number)
		if !isKnown || err != nil || weight < 1 || weight > maxWeight {
			return nil, fmt.Errorf("-mix contains %q: use a request and a weight from 1 to %d, such as get=9", entry, maxWeight)
		}
		for range weight {
			weighted = append(weighted, request)
		}
	}
	return weighted, nil
}

// A tally collects the outcomes of concurrent requests.
type tally struct {
	mutex sync.Mutex
	// The measured period, which is zero during the warm-up.
	from, until time.Time
	// The latencies of the requests that succeeded within that period.
	latencies        []time.Duration
	requests, failed int
	writes           writes
}

// send returns whether the run continues.
func (t *tally) send(request request, s shop) bool {
	sent := time.Now()
	err := request.send(s)
	completed := time.Now()
	if errors.Is(err, errWrongResult) {
		log.Fatal(err)
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.requests++
	totals := t.writes.Succeeded
	if err != nil {
		totals = t.writes.Failed
		if t.failed++; t.failed == 1 {
			log.Printf("a request failed: %v", err)
		}
	} else if completed.After(t.from) && completed.Before(t.until) {
		t.latencies = append(t.latencies, completed.Sub(sent))
	}
	for _, total := range request.raises {
		totals[total]++
	}
	return t.until.IsZero() || completed.Before(t.until)
}

func awaitWarmUp() {
	time.Sleep(warmUp)
	for *startFile != "" {
		if _, err := os.Stat(*startFile); err == nil {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// measure prints one JSON object. A request counts if it completes within the duration, whenever it started. Otherwise, a
// server whose latency is several seconds would lose most of its requests.
func measure(shops []shop, mix string, duration time.Duration) error {
	weighted, err := parseMix(mix)
	if err != nil {
		return err
	}
	result := tally{writes: writes{map[string]int{}, map[string]int{}}}
	var clients sync.WaitGroup
	for _, s := range shops {
		clients.Go(func() {
			for running := true; running; {
				running = result.send(weighted[rand.N(len(weighted))], s)
			}
		})
	}
	awaitWarmUp()
	result.mutex.Lock()
	result.from = time.Now()
	result.until = result.from.Add(duration)
	result.mutex.Unlock()
	clients.Wait()
	slices.Sort(result.latencies)
	var p99 time.Duration
	if count := len(result.latencies); count > 0 {
		p99 = result.latencies[count*99/100]
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"per_second": float64(len(result.latencies)) / duration.Seconds(),
		"p99_ms":     p99.Seconds() * 1000,
		"requests":   result.requests,
		"failed":     result.failed,
		"writes":     result.writes,
	})
}
