package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"time"
)

const schema = `
version: 1
collections:
  documents:
    fields: {number: {type: integer}, text: {type: string}, a: {type: array, items: {type: integer}}, b: {type: array, items: {type: integer}}}
    indexes: [%s]
endpoints:
  page: {from: documents}
%s`

const firstEndpoint = "  first: {from: documents, where: doc.number >= 0, sort: [number], limit: 1}"

type pliantDB struct {
	client    *http.Client
	url, name string
}

func connectPliantDB(url, name string, isSlow bool) database {
	// The node closes idle connections, which would fail a request that is just being sent.
	transport := &http.Transport{
		DialContext:         dialer{isSlow}.DialContext,
		MaxIdleConnsPerHost: maxInFlight,
		IdleConnTimeout:     2 * time.Second,
	}
	return pliantDB{&http.Client{Transport: transport}, url, name}
}

func (db pliantDB) create(ctx context.Context) error {
	if db.name != "default" {
		if err := db.send(ctx, "PUT", "", document{}); err != nil {
			return err
		}
	}
	return db.setIndex(ctx, false, false)
}

func (db pliantDB) request(ctx context.Context, method, path, mediaType string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, db.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", mediaType)
	response, err := db.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return text, err
}

// send takes a path below the database's.
func (db pliantDB) send(ctx context.Context, method, path string, value any) (err error) {
	var body []byte
	if value != nil {
		if body, err = json.Marshal(value); err != nil {
			return err
		}
	}
	_, err = db.request(ctx, method, "/v1/"+db.name+path, "application/json", body)
	return err
}

func (db pliantDB) call(ctx context.Context, endpoint string) error {
	_, err := db.request(ctx, "GET", "/api/"+db.name+"/"+endpoint, "application/json", nil)
	return err
}

func (db pliantDB) find(ctx context.Context, condition string) error {
	return db.send(ctx, "POST", "/_find/documents", document{"where": condition})
}

func withoutID(doc document) document {
	body := maps.Clone(doc)
	delete(body, "_id")
	return body
}

func (db pliantDB) insert(ctx context.Context, docs []document) error {
	var changes []document
	for _, doc := range docs {
		changes = append(changes, document{"insert": document{"collection": "documents", "id": doc["_id"], "body": withoutID(doc)}})
	}
	return db.send(ctx, "POST", "/_transaction", changes)
}

func (db pliantDB) overwrite(ctx context.Context, doc document) error {
	return db.send(ctx, "PUT", fmt.Sprint("/documents/", doc["_id"]), withoutID(doc))
}

func (db pliantDB) get(ctx context.Context, id string) error {
	return db.send(ctx, "GET", "/documents/"+id, nil)
}

func (db pliantDB) getMany(ctx context.Context, ids []string) error {
	return db.send(ctx, "POST", "/documents/_get", ids)
}

func (db pliantDB) list(ctx context.Context, limit int) error {
	return db.send(ctx, "GET", fmt.Sprint("/documents?limit=", limit), nil)
}

func (db pliantDB) findNumber(ctx context.Context, number int) error {
	return db.find(ctx, fmt.Sprint("doc.number == ", number))
}

func (db pliantDB) page(ctx context.Context) error { return db.call(ctx, "page") }

func (db pliantDB) findExpanding(ctx context.Context) error {
	return db.find(ctx, fmt.Sprintf("size(doc.text.replace('a', '%s')) == 0", strings.Repeat("b", 250)))
}

func (db pliantDB) findIntersecting(ctx context.Context) error {
	return db.find(ctx, "doc.a.exists(x, x in doc.b)")
}

func (db pliantDB) setIndex(ctx context.Context, exists, unique bool) error {
	index, endpoint, path := "", "", "/v1/"+db.name+"/_schema/"
	if exists {
		index, endpoint = fmt.Sprintf("{fields: [number], unique: %t}", unique), firstEndpoint
	}
	text, err := db.request(ctx, "POST", path+"apply", "application/yaml", fmt.Appendf(nil, schema, index, endpoint))
	for err == nil {
		var status struct{ State string }
		if err := json.Unmarshal(text, &status); err != nil || status.State == "Ready" {
			return err
		}
		if status.State == "Failed" {
			return errors.New("an index build failed")
		}
		time.Sleep(20 * time.Millisecond)
		text, err = db.request(ctx, "GET", path+"status", "application/json", nil)
	}
	return err
}

func (db pliantDB) deleteBelow(ctx context.Context, end int) error {
	const perBatch = 1000
	for start := 0; start < end; start += perBatch {
		var changes []document
		for number := start; number < min(start+perBatch, end); number++ {
			changes = append(changes, document{"delete": document{"collection": "documents", "id": id(number)}})
		}
		if err := db.send(ctx, "POST", "/_transaction", changes); err != nil {
			return err
		}
	}
	return nil
}

func (db pliantDB) takeFirst(ctx context.Context) error { return db.call(ctx, "first") }

// The runner passes the URL of the abused database's leader.
func (db pliantDB) leader(context.Context) (string, error) {
	return strings.TrimPrefix(db.url, "http://"), nil
}
