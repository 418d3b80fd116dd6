// Command shop-load runs the workload of `e2e/bench capacity` on PliantDB or a sharded MongoDB.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"strings"
	"time"
)

const clientsPerNode = 64

var (
	nodes        = flag.String("nodes", "", "PliantDB: HOST:PORT,... of all nodes; PLIANT_TOKEN may hold a token for them")
	mongos       = flag.String("mongos", "", "MongoDB: URL,... of the mongos of all nodes")
	shards       = flag.String("shards", "", "MongoDB: the replica sets that add-shards adds, as space-separated NAME/MEMBER,...")
	database     = flag.String("database", "shop", "database name")
	operation    = flag.String("operation", "", "fill, run or verify; for MongoDB also add-shards or drop")
	mix          = flag.String("mix", "get=1", "run: the requests and their weights")
	customers    = flag.Int("customers", 10000, "number of customers that fill inserts")
	milliseconds = flag.Int("milliseconds", 5000, "run: measurement duration in milliseconds")
	startFile    = flag.String("start-file", "", "run: extends the warm-up until this file exists")
	pastWrites   = flag.String("writes", "[]", "verify: a JSON array with the writes that each run printed")
)

// A document has the fields of all collections.
type document struct {
	ID       string    `bson:"_id" json:"id,omitempty"`
	Name     string    `bson:"name,omitempty" json:"name,omitempty"`
	Email    string    `bson:"email,omitempty" json:"email,omitempty"`
	Stock    int       `bson:"stock,omitempty" json:"stock,omitempty"`
	Customer string    `bson:"customer,omitempty" json:"customer,omitempty"`
	Product  string    `bson:"product,omitempty" json:"product,omitempty"`
	Placed   int       `bson:"placed,omitempty" json:"placed,omitempty"`
	Item     *document `bson:"item,omitempty" json:"item,omitempty"`
}

// A shop is one client, of one node and for one goroutine. Its writes return when a majority has them on disk.
type shop interface {
	createSchema() error
	load(collection string, docs []document) error
	count(collection string) (int, error)
	get(collection, id string) (document, error)
	putNote(document) error
	byEmail(email string) ([]document, error)
	history(customer string) ([]document, error)
	signUp(email string) error
	buy(customer, product string) error
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatalf("%s: %v", *operation, err)
	}
}

func run() error {
	if products() < 1 {
		return fmt.Errorf("-customers is %d: use %d or more", *customers, customersPerProduct)
	}
	shops, err := connect()
	if err != nil {
		return err
	}
	switch *operation {
	case "fill":
		return fill(shops)
	case "verify":
		return verify(shops, *pastWrites)
	case "run":
		return measure(shops, *mix, time.Duration(*milliseconds)*time.Millisecond)
	}
	switch db, isMongoDB := shops[0].(mongoDB); {
	case isMongoDB && *operation == "add-shards":
		return db.addShards(strings.Fields(*shards))
	case isMongoDB && *operation == "drop":
		return db.Drop(ctx)
	}
	return errors.New("unknown -operation: see -help")
}

func connect() ([]shop, error) {
	switch {
	case *mongos != "":
		// The other operations must see all earlier writes.
		return connectMongoDB(strings.Split(*mongos, ","), *operation == "run")
	case *nodes != "":
		return connectPliantDB(strings.Split(*nodes, ",")), nil
	}
	return nil, errors.New("no server is given: pass -nodes or -mongos")
}
