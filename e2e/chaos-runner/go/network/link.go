package main

import (
	"io"
	"math/rand/v2"
	"time"
)

// Rule configures the faults on one direction of a link.
type Rule struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Cut drops every packet.
	Cut bool `json:"cut"`
	// Loss and Repeat are the probabilities, from 0 to 1, that a packet is dropped or duplicated.
	Loss   float64 `json:"loss"`
	Repeat float64 `json:"repeat"`
	// Each packet is delayed by DelayMs plus a random time of up to JitterMs, so packets can be reordered.
	DelayMs  float64 `json:"delay_ms"`
	JitterMs float64 `json:"jitter_ms"`
	// BytesPerSecond limits the bandwidth; 0 means unlimited. Up to one second of traffic is queued, and the rest is
	// dropped.
	BytesPerSecond float64 `json:"bytes_per_second"`
}

// maxQueueDelay is the longest time that a packet waits for bandwidth.
const maxQueueDelay = time.Second

// link is one direction of the connection between two hosts.
type link struct {
	rule   Rule
	random *rand.Rand
	// busyUntil is the time at which the last queued packet will have been sent.
	busyUntil time.Time
	// inFlight holds the delayed packets of a rule without jitter. A timer per packet would reorder them, which QUIC
	// treats as loss.
	inFlight chan delayedPacket
}

// maxInFlight is the capacity of inFlight. Further packets are dropped.
const maxInFlight = 1 << 15

type delayedPacket struct {
	due  time.Time
	data []byte
}

// deliver writes the packets in order, each no earlier than it is due.
func deliver(packets <-chan delayedPacket, device io.Writer) {
	for packet := range packets {
		time.Sleep(time.Until(packet.due))
		_, _ = device.Write(packet.data)
	}
}

// transmit returns the delay of each delivered copy of a packet. There are zero, one or two copies.
func (l *link) transmit(now time.Time, size int) []time.Duration {
	if l.rule.Cut || l.rule.Loss > 0 && l.random.Float64() < l.rule.Loss {
		return nil
	}
	var queue time.Duration
	if l.rule.BytesPerSecond > 0 {
		if l.busyUntil.Before(now) {
			l.busyUntil = now
		}
		if l.busyUntil.Sub(now) > maxQueueDelay {
			return nil
		}
		l.busyUntil = l.busyUntil.Add(time.Duration(float64(size) / l.rule.BytesPerSecond * float64(time.Second)))
		queue = l.busyUntil.Sub(now)
	}
	copies := 1
	if l.rule.Repeat > 0 && l.random.Float64() < l.rule.Repeat {
		copies = 2
	}
	delays := make([]time.Duration, copies)
	for i := range delays {
		milliseconds := l.rule.DelayMs + l.rule.JitterMs*l.random.Float64()
		delays[i] = queue + time.Duration(milliseconds*float64(time.Millisecond))
	}
	return delays
}
