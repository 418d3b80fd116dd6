package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"pliantdb/bench/peers/internal/openloop"
)

// runOpenLoop prints an empty line after the warm-up, measures until standard input is closed, and then prints one JSON
// object.
func runOpenLoop(perSecond int, warmUp time.Duration, request func() error) error {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	time.AfterFunc(warmUp, func() { fmt.Println() })
	result := openloop.Measure(ctx, perSecond, time.Now().Add(warmUp), request)
	if result.P99Ms == nil {
		return errors.New("no request succeeded after the warm-up")
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}
