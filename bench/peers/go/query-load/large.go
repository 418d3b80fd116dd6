package main

import (
	"log"
	"time"
)

// The node must report no compaction this many seconds in a row, because it starts the last ones some seconds after bulk writes.
const idleSeconds = 10

// measureLarge grows the database and repeats the lookups: at once, beside the load's compactions, and again after them.
func measureLarge(pliant database, small samples) error {
	compare := func(prefix string, goal float64) error {
		grown, err := measure(map[string]database{ours: pliant}, lookups(*large))
		grown.compareWithSmaller(prefix, small, goal)
		return err
	}
	started := time.Now()
	if err := load(pliant, *documents, *large); err != nil {
		return err
	}
	loaded := time.Now()
	log.Printf("grew %s in %v", ours, loaded.Sub(started).Round(time.Second))
	if err := compare("large_", 1/1.5); err != nil || *adminURL == "" {
		return err
	}
	if err := waitForCompactions(); err != nil {
		return err
	}
	log.Printf("compactions ended within %v after that", (time.Since(loaded) - idleSeconds*time.Second).Round(time.Second))
	// The compactions have replaced the cached blocks.
	if _, err := pliant.scan(); err != nil {
		return err
	}
	return compare("compacted_large_", 0)
}

func waitForCompactions() error {
	for idle := 0; idle < idleSeconds; {
		time.Sleep(time.Second)
		running, err := nodeMetric("pliantdb_store_running_compactions")
		if err != nil {
			return err
		}
		idle++
		if running > 0 {
			idle = 0
		}
	}
	return nil
}
