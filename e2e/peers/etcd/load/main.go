// Command load runs closed-loop clients against etcd: each sends its next request when the previous one completes. It
// prints the results as one JSON object, in the format of the Rust crate "load".
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

const dialTimeout = 10 * time.Second

// The warm-up lasts for the measurement duration divided by this value.
const warmUpDivisor = 5

type result struct {
	Operations    int     `json:"operations"`
	AllOperations int     `json:"all_operations"`
	PerSecond     float64 `json:"per_second"`
	P50           float64 `json:"p50"`
	P99           float64 `json:"p99"`
	P999          float64 `json:"p999"`
}

func main() {
	log.SetFlags(0)
	endpoints := flag.String("endpoints", "", "comma-separated client URLs of the members")
	leader := flag.Bool("leader", false, "send all requests to the leader instead of spreading them over the members")
	operation := flag.String("operation", "put", "fill (each key once), put or get (linearizable)")
	clients := flag.Int("clients", 64, "number of concurrent clients")
	connections := flag.Int("connections", 15, "number of connections that the clients share")
	milliseconds := flag.Int("milliseconds", 2000, "measurement duration in milliseconds")
	keys := flag.Int("keys", 20000, "number of keys")
	size := flag.Int("size", 256, "value size in bytes")
	flag.Parse()
	ctx := context.Background()
	members := strings.Split(*endpoints, ",")
	if *leader {
		members = leaderOf(ctx, members)
	}
	var pool []*clientv3.Client
	for number := range min(*connections, *clients) {
		member := members[number%len(members)]
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{member}, DialTimeout: dialTimeout})
		if err != nil {
			log.Fatalf("%s: %v", member, err)
		}
		defer client.Close()
		pool = append(pool, client)
	}
	payload := make([]byte, *size)
	for i := range payload {
		payload[i] = byte('a' + rand.N(26))
	}
	value := string(payload)
	if *operation == "fill" {
		if err := fill(ctx, pool, *clients, *keys, value); err != nil {
			log.Fatal(err)
		}
		fmt.Println("{}")
		return
	}
	request := func(client *clientv3.Client) error {
		name := key(rand.N(*keys))
		if *operation == "put" {
			_, err := client.Put(ctx, name, value)
			return err
		}
		response, err := client.Get(ctx, name)
		if err == nil && len(response.Kvs) != 1 {
			err = fmt.Errorf("key %s not found: run -operation fill first", name)
		}
		return err
	}
	stats, err := measure(pool, *clients, time.Duration(*milliseconds)*time.Millisecond, request)
	if err != nil {
		log.Fatal(err)
	}
	if err := json.NewEncoder(os.Stdout).Encode(stats); err != nil {
		log.Fatal(err)
	}
}

func key(number int) string {
	return fmt.Sprintf("bench/k%010d", number)
}

func leaderOf(ctx context.Context, members []string) []string {
	client, err := clientv3.New(clientv3.Config{Endpoints: members, DialTimeout: dialTimeout})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for _, member := range members {
		status, err := client.Status(ctx, member)
		if err == nil && status.Leader == status.Header.MemberId {
			return []string{member}
		}
	}
	log.Fatal("no member is the leader: check that the etcd cluster has a quorum")
	return nil
}

func fill(ctx context.Context, pool []*clientv3.Client, clients, keys int, value string) error {
	var group errgroup.Group
	for number := range clients {
		group.Go(func() error {
			for i := number; i < keys; i += clients {
				if _, err := pool[number%len(pool)].Put(ctx, key(i), value); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

func measure(
	pool []*clientv3.Client,
	clients int,
	duration time.Duration,
	request func(*clientv3.Client) error,
) (result, error) {
	var group errgroup.Group
	from := time.Now().Add(duration / warmUpDivisor)
	end := from.Add(duration)
	latencies := make([][]time.Duration, clients)
	all := make([]int, clients)
	for number := range clients {
		group.Go(func() error {
			for {
				sent := time.Now()
				if !sent.Before(end) {
					return nil
				}
				if err := request(pool[number%len(pool)]); err != nil {
					return err
				}
				completed := time.Now()
				all[number]++
				if !sent.Before(from) && !completed.After(end) {
					latencies[number] = append(latencies[number], completed.Sub(sent))
				}
			}
		})
	}
	if err := group.Wait(); err != nil {
		return result{}, err
	}
	total := 0
	for _, count := range all {
		total += count
	}
	sorted := slices.Concat(latencies...)
	if len(sorted) == 0 {
		return result{}, fmt.Errorf("no request completed within %v", duration)
	}
	slices.Sort(sorted)
	quantile := func(part float64) float64 {
		return float64(sorted[int(float64(len(sorted)-1)*part)].Nanoseconds()) / 1000
	}
	return result{
		Operations:    len(sorted),
		AllOperations: total,
		PerSecond:     float64(len(sorted)) / duration.Seconds(),
		P50:           quantile(0.5),
		P99:           quantile(0.99),
		P999:          quantile(0.999),
	}, nil
}
