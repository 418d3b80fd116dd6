// Command isolation-load measures a quiet database of PliantDB or MongoDB, alone and then beside an abuser of another
// database. It prints one JSON object.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"time"

	"pliantdb/bench/peers/internal/closedloop"
	"pliantdb/bench/peers/internal/openloop"
)

const (
	quietDocuments = 200
	quietRate      = 200
	// A request of the quiet database that takes longer has failed.
	quietTimeout = 10 * time.Second
	warmUp       = time.Second
)

// A document has its ID in the member _id.
type document = map[string]any

// A database has one collection.
type database interface {
	create(context.Context) error
	insert(context.Context, []document) error
	overwrite(context.Context, document) error
	get(ctx context.Context, id string) error
	getMany(ctx context.Context, ids []string) error
	list(ctx context.Context, limit int) error
	findNumber(ctx context.Context, number int) error
	// page reads up to 100 documents in one response, through an endpoint if there are any.
	page(context.Context) error
	// findExpanding replaces each letter of the member text with a long string.
	findExpanding(context.Context) error
	// findIntersecting compares every member of the array a with every member of b.
	findIntersecting(context.Context) error
	// setIndex creates or drops an index of the member number, and waits for its build.
	setIndex(ctx context.Context, exists, unique bool) error
	deleteBelow(ctx context.Context, number int) error
	// takeFirst reads the document with the lowest number.
	takeFirst(context.Context) error
	// leader is the address of the server that takes writes.
	leader(context.Context) (string, error)
}

var (
	url       = flag.String("url", "", "http://HOST:PORT for PliantDB, or mongodb://MEMBER,...")
	operation = flag.String("operation", "", "the abuser")
	seconds   = flag.Int("seconds", 20, "the duration of each measurement")
	documents = flag.Int("documents", 200000, "the number of documents that an abuser indexes")
	isQuiet   = flag.Bool("quiet", false, "only measure the quiet database, which exists")
	skip      = flag.Duration("skip", 0, "with -quiet, how long to run before measuring")
	members   = flag.String("members", "", "ADDRESS=PID,... of the servers, of which stalled_followers suspends all but the leader")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func connect(name string, isSlow bool) (database, error) {
	if strings.HasPrefix(*url, "mongodb://") {
		return connectMongoDB(*url, name, isSlow)
	}
	return connectPliantDB(*url, name, isSlow), nil
}

func create(name string) (database, error) {
	db, err := connect(name, false)
	if err != nil {
		return nil, err
	}
	return db, db.create(context.Background())
}

func run() error {
	if *isQuiet {
		quiet, err := connect("quiet", false)
		if err != nil {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(measure(quiet))
	}
	abuser, ok := abusers[*operation]
	if !ok {
		return fmt.Errorf("unknown -operation %q: use the name of an abuser", *operation)
	}
	quiet, err := create("quiet")
	if err != nil {
		return err
	}
	if err := fill(quiet, quietDocuments, 256); err != nil {
		return err
	}
	abused, err := create("default")
	if err != nil {
		return err
	}
	abuse, err := abuser.prepare(abused, quiet)
	if err != nil {
		return fmt.Errorf("preparing %s: %w", *operation, err)
	}
	var background []func(context.Context)
	if abuser.stallsFollowers {
		stall, err := followerStalls(abused)
		if err != nil {
			return err
		}
		background = append(background, stall)
	}
	alone, err := measureBeside(background)
	if err != nil {
		return err
	}
	beside, err := measureBeside(append(background, abuse))
	if err != nil {
		return err
	}
	log.Printf("%s: %d of the abuser's requests succeeded, and %d failed", *operation, succeeded.Load(), failed.Load())
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"alone": alone, "beside": beside})
}

// measureBeside runs the quiet client in its own process, so that it does not queue behind the abuser's goroutines.
func measureBeside(background []func(context.Context)) (json.RawMessage, error) {
	var running sync.WaitGroup
	defer running.Wait()
	during, stop := context.WithCancel(context.Background())
	defer stop()
	for _, activity := range background {
		running.Go(func() { activity(during) })
	}
	client := exec.Command(os.Args[0], "-quiet", "-url", *url, "-seconds", strconv.Itoa(*seconds))
	if len(background) == 0 {
		client.Args = append(client.Args, "-skip", warmUp.String())
	}
	client.Stderr = os.Stderr
	return client.Output()
}

// measure runs a mix of small requests.
func measure(quiet database) openloop.Result {
	measuring, cancel := context.WithTimeout(context.Background(), *skip+time.Duration(*seconds)*time.Second)
	defer cancel()
	from := time.Now().Add(*skip)
	text := closedloop.Text(256)
	return openloop.Measure(measuring, quietRate, from, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), quietTimeout)
		defer cancel()
		number := rand.N(quietDocuments)
		switch rand.N(5) {
		case 0:
			return quiet.overwrite(ctx, numbered(number, text))
		case 1:
			return quiet.get(ctx, id(number))
		case 2:
			return quiet.getMany(ctx, []string{id(number), id(rand.N(quietDocuments))})
		case 3:
			return quiet.list(ctx, 10)
		default:
			return quiet.findNumber(ctx, number)
		}
	})
}

func id(number int) string { return fmt.Sprintf("%08d", number) }

func numbered(number int, text string) document {
	return document{"_id": id(number), "number": number, "text": text}
}

// fill inserts numbered documents with a text of the given size.
func fill(db database, count, size int) error {
	perBatch := min(max((1<<20)/size, 1), 1000)
	return closedloop.Fill(2, (count+perBatch-1)/perBatch, func(_, index int) error {
		var batch []document
		for number := index * perBatch; number < min((index+1)*perBatch, count); number++ {
			batch = append(batch, numbered(number, closedloop.Text(size)))
		}
		return db.insert(context.Background(), batch)
	})
}
