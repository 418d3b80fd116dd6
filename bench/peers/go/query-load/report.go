package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

const (
	ours         = "PliantDB"
	mongoName    = "MongoDB"
	postgresName = "PostgreSQL"
)

// The least ratios, by metric and peer.
var goals = map[string]map[string]float64{
	"lookup.per_s":            {mongoName: 2, postgresName: 0.5},
	"unique_lookup.per_s":     {mongoName: 2, postgresName: 0.6},
	"range_50.per_s":          {mongoName: 3, postgresName: 0.8},
	"scan.seconds":            {mongoName: 1.5},
	"index_build.seconds":     {mongoName: 1.5},
	"relation_filter.seconds": {mongoName: 1},
	"grouped_sum.seconds":     {mongoName: 1},
}

// The value of each round, by metric and database.
type samples map[string]map[string][]float64

// measure runs each job once untimed, to fill the caches, and then for all rounds on the databases in turn.
func measure(targets map[string]database, jobs []job) (samples, error) {
	all := samples{}
	for _, job := range jobs {
		for round := range *rounds + 1 {
			for _, name := range slices.Sorted(maps.Keys(targets)) {
				metrics, err := runWithCPU(job, name, targets[name])
				if err != nil {
					return all, fmt.Errorf("%s on %s: %w", job.name, name, err)
				}
				if round > 0 {
					all.add(job.name, name, metrics)
				}
			}
		}
	}
	return all, nil
}

func (all samples) add(job, database string, metrics map[string]float64) {
	for unit, value := range metrics {
		metric := job + "." + unit
		if all[metric] == nil {
			all[metric] = map[string][]float64{}
		}
		all[metric][database] = append(all[metric][database], value)
	}
}

func (all samples) compareWithPeers() {
	for _, metric := range slices.Sorted(maps.Keys(all)) {
		for _, peer := range []string{mongoName, postgresName} {
			goal := goals[metric][peer]
			// The run under a memory limit has no goals for its rates.
			if *lookupsOnly {
				goal = 0
			}
			printLine(metric+"/"+peer, all[metric][ours], peer, all[metric][peer], goal)
		}
	}
}

func (all samples) compareWithSmaller(prefix string, smaller samples, goal float64) {
	for _, metric := range slices.Sorted(maps.Keys(all)) {
		if strings.HasSuffix(metric, "per_s") {
			printLine(prefix+metric, all[metric][ours], fmt.Sprintf("%d documents", *documents), smaller[metric][ours], goal)
		}
	}
}

// printLine reports the median of the rounds' ratios, in which larger is better. A goal of 0 is none.
func printLine(metric string, own []float64, peerName string, peer []float64, goal float64) {
	var ratios []float64
	for round := range min(len(own), len(peer)) {
		if strings.Contains(metric, "per_s") {
			ratios = append(ratios, own[round]/peer[round])
		} else {
			ratios = append(ratios, peer[round]/own[round])
		}
	}
	if len(ratios) == 0 {
		return
	}
	line := map[string]any{
		"bench": "queries", "metric": metric, "pliantdb": rounded(median(own)), "peer": rounded(median(peer)), "peer_name": peerName,
		"ratio": rounded(median(ratios)), "spread": []json.Number{rounded(slices.Min(ratios)), rounded(slices.Max(ratios))},
	}
	if goal > 0 {
		line["goal"], line["met"] = rounded(goal), median(ratios) >= goal
	}
	text, _ := json.Marshal(line)
	fmt.Println(string(text))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// rounded keeps three significant digits.
func rounded(value float64) json.Number {
	short, _ := strconv.ParseFloat(strconv.FormatFloat(value, 'g', 3, 64), 64)
	return json.Number(strconv.FormatFloat(short, 'f', -1, 64))
}
