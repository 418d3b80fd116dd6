package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pliantdb/bench/peers/internal/closedloop"
)

// With more, the quiet database's new connections would wait for the default connection limit.
const maxInFlight = 768

// An abuse runs until its context ends.
type abuse = func(context.Context)

type abuser struct {
	// prepare loads the data of the abused database.
	prepare func(abused, quiet database) (abuse, error)
	// stallsFollowers applies to both measurements, because a quorum cannot commit meanwhile.
	stallsFollowers bool
}

var abusers = map[string]abuser{
	"slow_documents": {prepare: slowReaders(6, 1, 12_000_000, func(ctx context.Context, db database) error {
		return db.get(ctx, id(0))
	})},
	"slow_pages": {prepare: slowReaders(100, 100, 70_000, func(ctx context.Context, db database) error {
		return db.page(ctx)
	})},
	"expanding_string":  {prepare: expandingString},
	"nested_loop":       {prepare: nestedLoop},
	"index_builds":      {prepare: indexBuilds},
	"stalled_followers": {prepare: indexBuilds, stallsFollowers: true},
	"deleted_jobs":      {prepare: deletedJobs},
	"overload":          {prepare: overload(4 << 10)},
	"overload_large":    {prepare: overload(1 << 20)},
}

var succeeded, failed atomic.Int64

// count logs the first failure, because a refused abuser and a broken one look alike in the figures.
func count(ctx context.Context, err error) {
	switch {
	case ctx.Err() != nil:
	case err == nil:
		succeeded.Add(1)
	case failed.Add(1) == 1:
		log.Printf("a request of the abuser failed: %.300s", err)
	}
}

// repeat runs closed-loop clients, which back off briefly after a failure.
func repeat(clients int, request func(context.Context) error) abuse {
	return func(ctx context.Context) {
		var running sync.WaitGroup
		for range clients {
			running.Go(func() {
				for ctx.Err() == nil {
					err := request(ctx)
					if count(ctx, err); err != nil {
						time.Sleep(100 * time.Millisecond)
					}
				}
			})
		}
		running.Wait()
	}
}

func slowReaders(clients, count, size int, read func(context.Context, database) error) func(_, _ database) (abuse, error) {
	return func(abused, _ database) (abuse, error) {
		slow, err := connect("default", true)
		if err != nil {
			return nil, err
		}
		return repeat(clients, func(ctx context.Context) error { return read(ctx, slow) }), fill(abused, count, size)
	}
}

// impatient clients leave after two seconds, and send the request again.
func impatient(request func(context.Context) error) abuse {
	return repeat(4, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		return request(ctx)
	})
}

func expandingString(abused, _ database) (abuse, error) {
	return impatient(abused.findExpanding), abused.overwrite(context.Background(), numbered(0, strings.Repeat("a", 4_000_000)))
}

func nestedLoop(abused, _ database) (abuse, error) {
	var a, b []int
	for number := range 150_000 {
		a, b = append(a, number), append(b, -1-number)
	}
	return impatient(abused.findIntersecting), abused.overwrite(context.Background(), document{"_id": id(0), "a": a, "b": b})
}

// indexBuilds builds an index again and again. The quiet database adds a unique one during the first build.
func indexBuilds(abused, quiet database) (abuse, error) {
	rebuild := repeat(1, func(ctx context.Context) error {
		if err := abused.setIndex(ctx, true, false); err != nil {
			return err
		}
		return abused.setIndex(ctx, false, false)
	})
	return func(ctx context.Context) {
		time.AfterFunc(200*time.Millisecond, func() { count(ctx, quiet.setIndex(ctx, true, true)) })
		rebuild(ctx)
	}, fill(abused, *documents, 256)
}

func deletedJobs(abused, _ database) (abuse, error) {
	const deleted, remaining = 50_000, 200
	ctx := context.Background()
	if err := abused.setIndex(ctx, true, false); err != nil {
		return nil, err
	}
	if err := fill(abused, deleted+remaining, 64); err != nil {
		return nil, err
	}
	return repeat(16, abused.takeFirst), abused.deleteBelow(ctx, deleted)
}

// overload measures how many writes of a size the server completes per second, and then offers twice as many.
func overload(size int) func(_, _ database) (abuse, error) {
	return func(abused, _ database) (abuse, error) {
		text := closedloop.Text(size)
		write := func(ctx context.Context) error { return abused.overwrite(ctx, numbered(rand.N(1000), text)) }
		calibration, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		repeat(64, write)(calibration)
		capacity := float64(succeeded.Swap(0)) / 5
		if failed.Store(0); capacity == 0 {
			return nil, fmt.Errorf("no write of %d bytes succeeded", size)
		}
		log.Printf("%s: the server completes %.0f writes per second", *operation, capacity)
		return func(ctx context.Context) { offer(ctx, 2*capacity, write) }, nil
	}
}

// offer starts requests at a fixed rate, and skips those that exceed maxInFlight.
func offer(ctx context.Context, perSecond float64, request func(context.Context) error) {
	due := make(chan struct{})
	var running sync.WaitGroup
	for range maxInFlight {
		running.Go(func() {
			for range due {
				count(ctx, request(ctx))
			}
		})
	}
	for start, offered := time.Now(), 0.0; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		for ; offered < time.Since(start).Seconds()*perSecond; offered++ {
			select {
			case due <- struct{}{}:
			default:
			}
		}
	}
	close(due)
	running.Wait()
}
