package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"pliantdb/bench/peers/internal/keepalive"
)

//go:embed schema.yaml
var schema string

const schemaTimeout = time.Minute

type pliantDB struct {
	address    string
	connection keepalive.Connection
}

func connectPliantDB(addresses []string) []shop {
	var connection keepalive.Connection
	if token := os.Getenv("PLIANT_TOKEN"); token != "" {
		connection.Headers = "Authorization: Bearer " + token + "\r\n"
	}
	shops := make([]shop, clientsPerNode*len(addresses))
	for number := range shops {
		shops[number] = &pliantDB{address: addresses[number%len(addresses)], connection: connection}
	}
	return shops
}

func route(path string) string { return "/v1/" + *database + "/" + path }

func endpoint(name string) string { return "/api/" + *database + "/" + name }

func (db *pliantDB) send(method, path string, body []byte, result any) error {
	text, err := db.connection.Send(db.address, method, path, body)
	if err == nil && result != nil && json.Unmarshal(text, result) != nil {
		return fmt.Errorf("%w: %s %s: %s", errWrongResult, method, path, text)
	}
	return err
}

func (db *pliantDB) write(method, path string, value any) error {
	body, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return db.send(method, path, body, nil)
}

func (db *pliantDB) query(call string) ([]document, error) {
	var page struct{ Items []document }
	err := db.send("GET", endpoint(call), nil, &page)
	return page.Items, err
}

func (db *pliantDB) createSchema() error {
	var status struct{ State string }
	err := db.send("POST", route("_schema/apply"), []byte(schema), nil)
	for start := time.Now(); err == nil && status.State != "Ready"; time.Sleep(50 * time.Millisecond) {
		if time.Since(start) > schemaTimeout {
			return fmt.Errorf("the schema is still %s after %v", status.State, schemaTimeout)
		}
		err = db.send("GET", route("_schema/status"), nil, &status)
	}
	return err
}

func withoutID(doc document) document {
	doc.ID = ""
	return doc
}

func (db *pliantDB) load(collection string, docs []document) error {
	changes := make([]any, len(docs))
	for i, doc := range docs {
		changes[i] = map[string]any{"insert": map[string]any{"collection": collection, "id": doc.ID, "body": withoutID(doc)}}
	}
	return db.write("POST", route("_transaction"), changes)
}

func (db *pliantDB) count(collection string) (int, error) {
	var result struct{ Count int }
	err := db.send("GET", route(collection+"/_count"), nil, &result)
	return result.Count, err
}

func (db *pliantDB) get(collection, id string) (document, error) {
	doc := document{ID: id}
	err := db.send("GET", route(collection+"/"+id), nil, &doc)
	return doc, err
}

func (db *pliantDB) putNote(doc document) error {
	return db.write("PUT", route("notes/"+doc.ID), withoutID(doc))
}

func (db *pliantDB) byEmail(email string) ([]document, error) {
	return db.query("by_email?email=" + email)
}

func (db *pliantDB) history(customer string) ([]document, error) {
	return db.query("history?customer=" + customer)
}

func (db *pliantDB) signUp(email string) error {
	return db.write("POST", endpoint("sign_up"), document{Email: email})
}

func (db *pliantDB) buy(customer, product string) error {
	return db.write("POST", endpoint("buy"), document{Customer: customer, Product: product})
}
