package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"

	"pliantdb/bench/peers/internal/closedloop"
)

const (
	customersPerProduct = 10
	ordersPerCustomer   = 5
	initialStock        = 1_000_000_000
	batchSize           = 2500
)

var errWrongResult = errors.New("wrong result")

type request struct {
	// It also checks the result.
	send func(shop) error
	// The totals that each successful request raises by one: the size of a collection, or the items sold.
	raises []string
}

var requests = map[string]request{
	"get":      {get, nil},
	"put":      {put, nil},
	"by_email": {byEmail, nil},
	"history":  {history, nil},
	"sign_up":  {func(s shop) error { return s.signUp(newID() + "@example.com") }, []string{"customers"}},
	"buy":      {func(s shop) error { return s.buy(buyer(), product(rand.N(products())).ID) }, []string{"orders", "sold"}},
}

func products() int { return *customers / customersPerProduct }

func newID() string { return strconv.FormatUint(rand.Uint64(), 16) }

func customer(number int) document {
	id := "c" + strconv.Itoa(number)
	return document{ID: id, Name: "Customer " + id, Email: id + "@example.com"}
}

func product(number int) document {
	id := "p" + strconv.Itoa(number)
	return document{ID: id, Name: "Product " + id, Stock: initialStock}
}

func order(number int) document {
	return document{
		ID:       "o" + strconv.Itoa(number),
		Customer: customer(number / ordersPerCustomer).ID,
		Product:  product(number % products()).ID,
		Placed:   number + 1,
	}
}

// New orders belong to the upper half of the customers, and history reads the lower half. Otherwise, the contender that
// writes faster would have longer histories to read.
func buyer() string { return customer(*customers - 1 - rand.N(*customers/2)).ID }

func get(s shop) error {
	want := customer(rand.N(*customers))
	got, err := s.get("customers", want.ID)
	if err == nil && got != want {
		return wrongResult(got, want)
	}
	return err
}

func put(s shop) error {
	return s.putNote(document{ID: "n" + strconv.Itoa(rand.N(*customers)), Name: newID()})
}

func byEmail(s shop) error {
	want := customer(rand.N(*customers))
	got, err := s.byEmail(want.Email)
	if err == nil && !slices.Equal(got, []document{want}) {
		return wrongResult(got, want)
	}
	return err
}

func history(s shop) error {
	number := rand.N(*customers / 2)
	want := make([]document, ordersPerCustomer)
	for age := range want {
		want[age] = order((number+1)*ordersPerCustomer - 1 - age)
	}
	matches := func(got, want document) bool {
		want.Item = got.Item
		return got == want && got.Item != nil && got.Item.Name == "Product "+want.Product
	}
	got, err := s.history(want[0].Customer)
	if err == nil && !slices.EqualFunc(got, want, matches) {
		return wrongResult(got, want)
	}
	return err
}

func wrongResult(got, want any) error {
	return fmt.Errorf("%w: got %+v, want %+v", errWrongResult, got, want)
}

// fill writes one batch at a time, because concurrent batches of orders would contend for their products.
func fill(shops []shop) error {
	if err := shops[0].createSchema(); err != nil {
		return err
	}
	for _, collection := range []struct {
		name     string
		size     int
		generate func(int) document
	}{{"customers", *customers, customer}, {"products", products(), product}, {"orders", *customers * ordersPerCustomer, order}} {
		docs := make([]document, collection.size)
		for number := range docs {
			docs[number] = collection.generate(number)
		}
		for batch := range slices.Chunk(docs, batchSize) {
			if err := shops[0].load(collection.name, batch); err != nil {
				return err
			}
		}
	}
	return nil
}

// writes counts the requests of a run that raise each total. A failed request may have committed.
type writes struct{ Succeeded, Failed map[string]int }

// verify detects lost, repeated and partial writes.
func verify(shops []shop, encoded string) error {
	var runs []writes
	if err := json.Unmarshal([]byte(encoded), &runs); err != nil {
		return fmt.Errorf("-writes: %w", err)
	}
	want := map[string]int{"customers": *customers, "orders": *customers * ordersPerCustomer}
	uncertain := map[string]int{}
	for _, run := range runs {
		for total, count := range run.Succeeded {
			want[total] += count
		}
		for total, count := range run.Failed {
			uncertain[total] += count
		}
	}
	var sold atomic.Int64
	err := closedloop.Fill(clientsPerNode, products(), func(client, number int) error {
		found, err := shops[client].get("products", product(number).ID)
		sold.Add(int64(initialStock - found.Stock))
		return err
	})
	if err != nil {
		return err
	}
	totals := map[string]int{"sold": int(sold.Load())}
	for _, collection := range []string{"customers", "orders"} {
		if totals[collection], err = shops[0].count(collection); err != nil {
			return err
		}
	}
	for name, got := range totals {
		if least, most := want[name], want[name]+uncertain[name]; got < least || got > most {
			return fmt.Errorf("%w: %d %s, want %d to %d", errWrongResult, got, name, least, most)
		}
	}
	return nil
}
