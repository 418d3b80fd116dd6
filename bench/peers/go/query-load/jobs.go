package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"pliantdb/bench/peers/internal/closedloop"
)

// A job measures one database once, and returns its metrics by name.
type job struct {
	name string
	run  func(database) (map[string]float64, error)
}

// timed runs a query for random order numbers. It must return count orders, starting at that number.
func timed(name string, documents, count int, query func(target database, client, number int) ([]order, error)) job {
	return job{name, func(target database) (map[string]float64, error) {
		var queries atomic.Int64
		result, err := closedloop.Measure(*clients, time.Duration(*milliseconds)*time.Millisecond, func(client int) error {
			queries.Add(1)
			number := rand.N(documents - count)
			found, err := query(target, client, number)
			if err != nil {
				return err
			}
			if len(found) != count || found[count-1].Number != number+count-1 || (count > 1 && found[0].Buyer == nil) {
				return fmt.Errorf("wrong result for %d: %+v", number, found)
			}
			return nil
		})
		return map[string]float64{"per_s": result.PerSecond, "p99_us": result.P99, "queries": float64(queries.Load())}, err
	}}
}

func lookups(documents int) []job {
	return []job{
		timed("lookup", documents, 1, database.byNumber),
		timed("unique_lookup", documents, 1, func(target database, client, number int) ([]order, error) {
			return target.byCode(client, code(number))
		}),
	}
}

// checkSums compares each group's Total with the expected one for its Status, to the cent.
func checkSums(groups []order, expected map[string]float64) error {
	isRight := len(groups) == len(expected)
	for _, group := range groups {
		isRight = isRight && math.Abs(group.Total-expected[group.Status]) < 0.005
	}
	if !isRight {
		return fmt.Errorf("the sums are %+v instead of %v", groups, expected)
	}
	return nil
}

func sums(documents int) []job {
	byCustomer, byName, byStatus := map[string]float64{}, map[string]float64{}, map[string]float64{}
	for number := range documents {
		order := newOrder(number)
		byCustomer[order.Customer] += order.Total
		byStatus[order.Status] += order.Total
	}
	for number := range documents / 10 {
		customer := newCustomer(number)
		byName[customer.Name] += byCustomer[customer.ID]
	}
	relation := job{"relation_filter", func(target database) (map[string]float64, error) {
		started := time.Now()
		for number := range namesPerRun {
			name := newCustomer(number).Name
			groups, err := target.byBuyerName(name)
			if err == nil {
				err = checkSums(groups, map[string]float64{"": byName[name]})
			}
			if err != nil {
				return nil, err
			}
		}
		return map[string]float64{"seconds": time.Since(started).Seconds()}, nil
	}}
	grouped := job{"grouped_sum", func(target database) (map[string]float64, error) {
		started := time.Now()
		groups, err := target.byStatus()
		if err == nil {
			err = checkSums(groups, byStatus)
		}
		return map[string]float64{"seconds": time.Since(started).Seconds()}, err
	}}
	return []job{relation, grouped}
}

func allJobs(documents int) []job {
	expected := 0
	for number := range documents {
		if order := newOrder(number); order.Status == "open" && order.Total > scanTotal {
			expected++
		}
	}
	scan := job{"scan", func(target database) (map[string]float64, error) {
		started := time.Now()
		count, err := target.scan()
		if err == nil && count != expected {
			err = fmt.Errorf("the scan counted %d orders instead of %d", count, expected)
		}
		return map[string]float64{"seconds": time.Since(started).Seconds()}, err
	}}
	build := job{"index_build", func(target database) (map[string]float64, error) {
		started := time.Now()
		if err := target.setPlacedIndex(true); err != nil {
			return nil, err
		}
		return map[string]float64{"seconds": time.Since(started).Seconds()}, target.setPlacedIndex(false)
	}}
	jobs := append(lookups(documents), timed("range_50", documents, rangeSize, database.fromNumber), scan)
	return append(append(jobs, sums(documents)...), build)
}
