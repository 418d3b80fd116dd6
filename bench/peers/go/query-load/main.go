// Command query-load compares PliantDB's declared queries with MongoDB and PostgreSQL. All three get the same documents and
// queries, in turn, and every client decodes and checks each result. It prints one JSON line per metric.
package main

import (
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"time"

	"pliantdb/bench/peers/internal/closedloop"
)

const (
	batchSize = 1000
	rangeSize = 50
	// One run of the filter through a relation queries this many names, one after another.
	namesPerRun = 200
	// The scan counts the open orders above this total, on fields without an index.
	scanTotal = 495.0
)

var (
	pliantURL    = flag.String("pliantdb", "", "HOST:PORT of an empty PliantDB node")
	mongoURL     = flag.String("mongodb", "", "mongodb:// URL of an empty server, if any")
	postgresURL  = flag.String("postgres", "", "postgres:// URL of an empty database, if any")
	documents    = flag.Int("documents", 1_000_000, "number of orders, a multiple of 10000")
	large        = flag.Int("large", 0, "afterwards, grow PliantDB to this many orders and repeat the lookups")
	lookupsOnly  = flag.Bool("lookups", false, "compare only the lookups")
	clients      = flag.Int("clients", 16, "number of concurrent clients")
	rounds       = flag.Int("rounds", 3, "runs per job and database")
	milliseconds = flag.Int("milliseconds", 3000, "duration of a timed run")
	subscribers  = flag.Int("subscribers", 0, "instead of the comparison, measure a live endpoint with this many subscribers")
	adminURL     = flag.String("admin", "", "HOST:PORT of the node's admin listener, for -subscribers and -large")
	pliantPID    = flag.Int("pid", 0, "the node's process id, for its memory and CPU time")
	mongoPID     = flag.Int("mongodb-pid", 0, "MongoDB's process id, for its CPU time")
	postgresPID  = flag.Int("postgres-pid", 0, "PostgreSQL's process id, for its CPU time")
)

type customer struct {
	ID   string `bson:"_id"  json:"id,omitempty"`
	Name string `bson:"name" json:"name"`
}

// Number has an ordinary index and Code a unique one.
type order struct {
	ID       string    `bson:"_id"             json:"id,omitempty"`
	Number   int       `bson:"number"          json:"number"`
	Code     string    `bson:"code"            json:"code"`
	Customer string    `bson:"customer"        json:"customer"`
	Status   string    `bson:"status"          json:"status"`
	Total    float64   `bson:"total"           json:"total"`
	Placed   int       `bson:"placed"          json:"placed"`
	Note     string    `bson:"note"            json:"note"`
	Buyer    *customer `bson:"buyer,omitempty" json:"buyer,omitempty"`
}

// A client is a number below -clients, and sends one request at a time.
type database interface {
	insert(client int, customers []customer, orders []order) error
	// prepare runs after loading, and may build indexes and statistics.
	prepare() error
	byNumber(client, number int) ([]order, error)
	byCode(client int, code string) ([]order, error)
	fromNumber(client, number int) ([]order, error)
	scan() (int, error)
	// byBuyerName sums the orders of the customers with this name into one Total.
	byBuyerName(name string) ([]order, error)
	// byStatus sums all orders into one Total per Status.
	byStatus() ([]order, error)
	// setPlacedIndex returns when the index on Placed is usable, or dropped.
	setPlacedIndex(exists bool) error
}

var notes = closedloop.Text(1 << 20)

// scatter keeps ids and codes out of the order of the numbers.
func scatter(number int) uint64 { return uint64(number+1) * 0x9E3779B97F4A7C15 }

func code(number int) string { return fmt.Sprintf("K%016x", scatter(number)) }

// Customers share 2,048 names.
func newCustomer(number int) customer {
	return customer{ID: fmt.Sprintf("c%07d", number), Name: notes[number*10%4096:][:20]}
}

func newOrder(number int) order {
	random := rand.New(rand.NewPCG(uint64(number), 1))
	return order{
		ID:       fmt.Sprintf("%016x", scatter(number)),
		Number:   number,
		Code:     code(number),
		Customer: fmt.Sprintf("c%07d", random.IntN(*documents/10)),
		Status:   []string{"open", "paid", "shipped"}[random.IntN(3)],
		Total:    float64(random.IntN(50_000)) / 100,
		Placed:   random.IntN(1 << 30),
		Note:     notes[random.IntN(len(notes)-100):][:100],
	}
}

// load writes the orders from first up to end, and the first time a tenth as many customers.
func load(target database, first, end int) error {
	err := closedloop.Fill(4, (end-first)/batchSize, func(client, batch int) error {
		var customers []customer
		var orders []order
		for number := first + batch*batchSize; number < first+(batch+1)*batchSize; number++ {
			orders = append(orders, newOrder(number))
			if first == 0 && number%10 == 0 {
				customers = append(customers, newCustomer(number/10))
			}
		}
		return target.insert(client, customers, orders)
	})
	if err != nil {
		return err
	}
	if err := target.prepare(); err != nil {
		return err
	}
	// One untimed round of lookups is too short to fill a cache.
	_, err = target.scan()
	return err
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	if *subscribers > 0 {
		return measureLive()
	}
	pliant, err := connectPliantDB(*pliantURL)
	if err != nil {
		return err
	}
	targets := map[string]database{ours: pliant}
	if *mongoURL != "" {
		if targets[mongoName], err = connectMongoDB(*mongoURL); err != nil {
			return err
		}
	}
	if *postgresURL != "" {
		if targets[postgresName], err = connectPostgres(*postgresURL); err != nil {
			return err
		}
	}
	for name, target := range targets {
		started := time.Now()
		if err := load(target, 0, *documents); err != nil {
			return fmt.Errorf("loading %s: %w", name, err)
		}
		log.Printf("loaded %s in %v", name, time.Since(started).Round(time.Second))
	}
	jobs := allJobs
	if *lookupsOnly {
		jobs = lookups
	}
	small, err := measure(targets, jobs(*documents))
	if err != nil {
		return err
	}
	small.compareWithPeers()
	if *large <= *documents {
		return nil
	}
	return measureLarge(pliant, small)
}
