package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

const microsecondsPerTick = 10_000

// cpuMicroseconds is the CPU time of a process and its children, which serve PostgreSQL's connections. It is 0 for an unknown process.
func cpuMicroseconds(pid string) float64 {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%s/stat", pid))
	if err != nil {
		return 0
	}
	fields := strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))
	total := 0.0
	// User and system time, of the process and of its children that have exited.
	for _, field := range fields[11:15] {
		ticks, _ := strconv.ParseFloat(field, 64)
		total += ticks * microsecondsPerTick
	}
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%[1]s/task/%[1]s/children", pid))
	for _, child := range strings.Fields(string(children)) {
		total += cpuMicroseconds(child)
	}
	return total
}

// runWithCPU replaces a job's number of queries by the server's CPU time per query.
func runWithCPU(job job, name string, target database) (map[string]float64, error) {
	pid := strconv.Itoa(map[string]int{ours: *pliantPID, mongoName: *mongoPID, postgresName: *postgresPID}[name])
	before := cpuMicroseconds(pid)
	metrics, err := job.run(target)
	if used := cpuMicroseconds(pid) - before; used > 0 && metrics["queries"] > 0 {
		metrics["server_cpu_us"] = used / metrics["queries"]
	}
	delete(metrics, "queries")
	return metrics, err
}
