// Package keepalive is an HTTP/1.1 client that uses less CPU than net/http's, because it runs on the caller's goroutine.
package keepalive

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

const (
	// The node closes idle connections.
	maxIdle = 2 * time.Second
	timeout = 2 * time.Minute
)

// A Connection serves one goroutine and one address. The zero value connects on first use.
type Connection struct {
	// Header lines for every request, each with its line end.
	Headers  string
	socket   net.Conn
	reader   *bufio.Reader
	lastUsed time.Time
}

// Send returns the response body, or an error unless the status is 2xx. It never retries.
func (c *Connection) Send(address, method, path string, body []byte) ([]byte, error) {
	if time.Since(c.lastUsed) > maxIdle {
		socket, err := net.Dial("tcp", address)
		if err != nil {
			return nil, err
		}
		if c.socket != nil {
			c.socket.Close()
		}
		c.socket, c.reader = socket, bufio.NewReaderSize(socket, 32<<10)
	}
	// After an I/O error, the next request reconnects.
	c.lastUsed = time.Time{}
	if err := c.socket.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	if _, err := fmt.Fprintf(c.socket, "%s %s HTTP/1.1\r\nHost: localhost\r\n%sContent-Length: %d\r\n\r\n%s", method, path, c.Headers, len(body), body); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return nil, err
	}
	if response.ContentLength < 0 {
		return nil, fmt.Errorf("%s %s: the response has no Content-Length", method, path)
	}
	text := make([]byte, response.ContentLength)
	if _, err := io.ReadFull(response.Body, text); err != nil {
		return nil, err
	}
	if !response.Close {
		c.lastUsed = time.Now()
	}
	if response.StatusCode/100 != 2 {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return text, nil
}
