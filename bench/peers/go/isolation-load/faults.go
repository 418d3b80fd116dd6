package main

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	slowBytesPerSecond = 16 << 10
	stallTime          = 1300 * time.Millisecond
	stallInterval      = 4 * time.Second
)

// A dialer's connections read at slowBytesPerSecond if it is slow.
type dialer struct{ isSlow bool }

func (d dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	connection, err := (&net.Dialer{}).DialContext(ctx, network, address)
	if err != nil || !d.isSlow {
		return connection, err
	}
	// The kernel would otherwise take megabytes from the server at once.
	return slowConnection{connection}, connection.(*net.TCPConn).SetReadBuffer(64 << 10)
}

type slowConnection struct{ net.Conn }

func (c slowConnection) Read(buffer []byte) (int, error) {
	length, err := c.Conn.Read(buffer[:min(len(buffer), slowBytesPerSecond/8)])
	time.Sleep(time.Duration(length) * time.Second / slowBytesPerSecond)
	return length, err
}

// followerStalls suspends all members but the current leader, at regular intervals.
func followerStalls(db database) (abuse, error) {
	leader, err := db.leader(context.Background())
	if err != nil {
		return nil, err
	}
	var followers []int
	for member := range strings.SplitSeq(*members, ",") {
		address, text, _ := strings.Cut(member, "=")
		pid, err := strconv.Atoi(text)
		if err != nil || pid <= 0 {
			return nil, fmt.Errorf("-members contains %q: use ADDRESS=PID", member)
		}
		if address != leader {
			followers = append(followers, pid)
		}
	}
	signal := func(signal syscall.Signal) {
		for _, pid := range followers {
			// The runner reports a server that has died.
			_ = syscall.Kill(pid, signal)
		}
	}
	return func(ctx context.Context) {
		for time.Sleep(warmUp); ctx.Err() == nil; time.Sleep(stallInterval) {
			signal(syscall.SIGSTOP)
			time.Sleep(stallTime)
			signal(syscall.SIGCONT)
		}
	}, nil
}
