// Command document-load writes or reads documents in PliantDB or MongoDB. Both get the same IDs and documents, and both
// clients encode and decode every document. It also sets up MongoDB's replica sets and shards.
package main

import (
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"pliantdb/bench/peers/internal/closedloop"
)

// Documents take their text from a random offset in a string of this length, so that a batch does not compress to one
// document.
const corpusBytes = 4 << 20

// The number of documents in one write of bulk-fill.
const batchSize = 64

const operations = "fill, bulk-fill, insert, replace, get, get-all or overwrite; for MongoDB also initiate, initiate-empty, shard, shard-evenly or add-shard"

// A document's JSON has no ID, because PliantDB takes the ID from the URL.
type document struct {
	ID   string `bson:"_id"  json:"-"`
	Text string `bson:"text" json:"text"`
}

type collection interface {
	// insert fails if the ID exists. It returns when a majority has the document on disk.
	insert(document) error
	// load writes new documents in one request.
	load([]document) error
	overwrite(document) error
	get(id string) (document, error)
}

var (
	url          = flag.String("url", "", "http://LEADER[/v1/DATABASE] for PliantDB, or mongodb://MEMBER,.../?replicaSet=NAME")
	operation    = flag.String("operation", "insert", operations)
	clients      = flag.Int("clients", 64, "number of concurrent clients")
	milliseconds = flag.Int("milliseconds", 2000, "measurement duration in milliseconds; for overwrite, the warm-up")
	documents    = flag.Int("documents", 20000, "number of documents that fill inserts and get reads")
	first        = flag.Int("first", 0, "number of the first document of bulk-fill")
	size         = flag.Int("size", 256, "text size in bytes")
	rate         = flag.Int("rate", 200, "writes per second of overwrite")
	shard        = flag.String("shard", "", "NAME/MEMBER,... of the replica set that shard or add-shard adds; for shard-evenly, several with spaces between them")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	switch *operation {
	case "initiate":
		return initiateReplicaSet(*url, databaseName, bson.D{{Key: "create", Value: collectionName}})
	case "initiate-empty":
		// A replica set cannot become a shard if it has a database of the cluster.
		return initiateReplicaSet(*url, "admin", bson.D{{Key: "appendOplogNote", Value: 1}, {Key: "data", Value: bson.M{"initiated": true}}})
	case "shard":
		return shardCollection(*url, *shard)
	case "shard-evenly":
		return shardEvenly(*url, strings.Fields(*shard), *documents)
	case "add-shard":
		return addShardAndBalance(*url, *shard)
	}
	target, err := connect(*url, *clients)
	if err != nil {
		return err
	}
	corpus := closedloop.Text(corpusBytes + *size)
	generate := func(id string) document { return document{ID: id, Text: corpus[rand.N(corpusBytes):][:*size]} }
	insert := func(id string) error { return target.insert(generate(id)) }
	overwrite := func() error { return target.overwrite(generate(filledID(rand.N(*documents)))) }
	get := func(number int) error {
		id := filledID(number)
		found, err := target.get(id)
		if err != nil {
			return fmt.Errorf("get %s: %w", id, err)
		}
		if len(found.Text) != *size {
			return fmt.Errorf("document %s has %d bytes of text: pass the -size that fill used", id, len(found.Text))
		}
		return nil
	}
	duration := time.Duration(*milliseconds) * time.Millisecond
	switch *operation {
	case "fill":
		return closedloop.Fill(*clients, *documents, func(_, number int) error { return insert(filledID(number)) })
	case "bulk-fill":
		return closedloop.Fill(*clients, (*documents+batchSize-1)/batchSize, func(_, index int) error {
			var batch []document
			for number := index * batchSize; number < min((index+1)*batchSize, *documents); number++ {
				batch = append(batch, generate(filledID(*first+number)))
			}
			return target.load(batch)
		})
	case "overwrite":
		return runOpenLoop(*rate, duration, overwrite)
	case "replace":
		return closedloop.Run(*clients, duration, func(int) error { return overwrite() })
	case "insert":
		// IDs ascend like generated ObjectIds, which is the best case for MongoDB's B-tree. They start at the current
		// time in nanoseconds, so no run repeats an earlier run's IDs.
		var last atomic.Int64
		last.Store(time.Now().UnixNano())
		return closedloop.Run(*clients, duration, func(int) error { return insert(fmt.Sprintf("%016x", last.Add(1))) })
	case "get":
		return closedloop.Run(*clients, duration, func(int) error { return get(rand.N(*documents)) })
	case "get-all":
		return closedloop.Fill(*clients, *documents, func(_, number int) error { return get(number) })
	}
	return fmt.Errorf("unknown operation %q: use %s", *operation, operations)
}

func filledID(number int) string {
	return fmt.Sprintf("%016x", number)
}

func connect(url string, clients int) (collection, error) {
	switch {
	case strings.HasPrefix(url, "mongodb://"):
		return connectMongoDB(url, clients)
	case strings.HasPrefix(url, "http://"):
		return connectPliantDB(url, clients), nil
	}
	return nil, fmt.Errorf("unsupported -url %q: use http:// or mongodb://", url)
}
