package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

type pliantDB struct {
	client   *http.Client
	database string
	prefix   string
}

func connectPliantDB(url string, clients int) pliantDB {
	// By default, net/http keeps only two idle connections per host, and most requests would open a new one.
	transport := &http.Transport{MaxIdleConnsPerHost: clients, ResponseHeaderTimeout: time.Minute}
	if !strings.Contains(url, "/v1/") {
		url += "/v1/default"
	}
	return pliantDB{client: &http.Client{Transport: transport}, database: url, prefix: url + "/documents/"}
}

func (db pliantDB) insert(doc document) error {
	body, err := json.Marshal(doc)
	if err != nil {
		return err
	}
	request, err := http.NewRequest(http.MethodPut, db.prefix+doc.ID, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	// This makes the PUT an insert, with the same uniqueness check as MongoDB's.
	request.Header.Set("If-None-Match", "*")
	_, err = db.send(request, http.StatusCreated)
	return err
}

func (db pliantDB) load(docs []document) error {
	changes := make([]map[string]any, len(docs))
	for i, doc := range docs {
		changes[i] = map[string]any{"overwrite": map[string]any{"collection": "documents", "id": doc.ID, "body": doc}}
	}
	return db.write(http.MethodPost, db.database+"/_transaction", changes)
}

func (db pliantDB) overwrite(doc document) error {
	return db.write(http.MethodPut, db.prefix+doc.ID, doc)
}

func (db pliantDB) write(method, url string, value any) error {
	body, err := json.Marshal(value)
	if err != nil {
		return err
	}
	request, err := http.NewRequest(method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	_, err = db.send(request, http.StatusOK)
	return err
}

func (db pliantDB) get(id string) (document, error) {
	doc := document{ID: id}
	request, err := http.NewRequest(http.MethodGet, db.prefix+id, nil)
	if err != nil {
		return doc, err
	}
	body, err := db.send(request, http.StatusOK)
	if err == nil {
		err = json.Unmarshal(body, &doc)
	}
	return doc, err
}

func (db pliantDB) send(request *http.Request, expectedStatus int) ([]byte, error) {
	response, err := db.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != expectedStatus {
		err = fmt.Errorf("%s %s: %s: %s", request.Method, request.URL.Path, response.Status, body)
	}
	return body, err
}
