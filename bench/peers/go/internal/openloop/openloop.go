// Package openloop sends requests on a fixed schedule, and measures each latency from when the request was due.
package openloop

import (
	"context"
	"log"
	"slices"
	"sync"
	"time"
)

// Result has no p99 if no request succeeded.
type Result struct {
	P99Ms  *float64 `json:"p99_ms"`
	Failed int      `json:"failed"`
}

// Measure starts requests until the context ends, and waits for them. It ignores those that are due before from.
func Measure(ctx context.Context, perSecond int, from time.Time, request func() error) Result {
	var (
		running   sync.WaitGroup
		mutex     sync.Mutex
		latencies []time.Duration
		result    Result
	)
	for next := time.Now(); ctx.Err() == nil; next = next.Add(time.Second / time.Duration(perSecond)) {
		due := next
		time.Sleep(time.Until(due))
		running.Go(func() {
			err := request()
			latency := time.Since(due)
			mutex.Lock()
			defer mutex.Unlock()
			switch {
			case due.Before(from):
			case err == nil:
				latencies = append(latencies, latency)
			default:
				if result.Failed++; result.Failed == 1 {
					log.Printf("a request failed: %v", err)
				}
			}
		})
	}
	running.Wait()
	if len(latencies) > 0 {
		slices.Sort(latencies)
		p99 := latencies[len(latencies)*99/100].Seconds() * 1000
		result.P99Ms = &p99
	}
	return result
}
