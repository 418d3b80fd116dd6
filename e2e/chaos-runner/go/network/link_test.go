package main

import (
	"math/rand/v2"
	"testing"
	"time"
)

func sendPackets(rule Rule, packets, size int) (arrived int, last time.Duration) {
	l := link{rule: rule, random: rand.New(rand.NewPCG(1, 2))}
	now := time.Now()
	for range packets {
		for _, delay := range l.transmit(now, size) {
			arrived++
			last = max(last, delay)
		}
	}
	return arrived, last
}

func TestLinkAppliesRule(t *testing.T) {
	if arrived, last := sendPackets(Rule{}, 1000, 100); arrived != 1000 || last != 0 {
		t.Errorf("no faults: %d packets, %v", arrived, last)
	}
	if arrived, _ := sendPackets(Rule{Cut: true}, 1000, 100); arrived != 0 {
		t.Errorf("cut link: %d packets", arrived)
	}
	if arrived, _ := sendPackets(Rule{Loss: 0.2}, 10_000, 100); arrived < 7_800 || arrived > 8_200 {
		t.Errorf("20%% loss: %d packets of 10,000", arrived)
	}
	if arrived, _ := sendPackets(Rule{Repeat: 0.1}, 10_000, 100); arrived < 10_800 || arrived > 11_200 {
		t.Errorf("10%% duplication: %d packets of 10,000", arrived)
	}
	if _, last := sendPackets(Rule{DelayMs: 50, JitterMs: 20}, 1000, 100); last < 65*time.Millisecond || last > 70*time.Millisecond {
		t.Errorf("50 to 70 ms: %v", last)
	}
	// 1,000 packets of 1,000 bytes fill the one-second queue. The rest are dropped.
	arrived, last := sendPackets(Rule{BytesPerSecond: 1_000_000}, 5000, 1000)
	if arrived < 1000 || arrived > 1002 || last < time.Second || last > 1010*time.Millisecond {
		t.Errorf("1 MB/s: %d packets, %v", arrived, last)
	}
}

func TestDestinationParsesOnlyIPv4(t *testing.T) {
	packet := make([]byte, 40)
	packet[0] = 0x45
	copy(packet[16:], []byte{198, 18, 0, 3})
	if to, ok := destination(packet); !ok || to != [4]byte{198, 18, 0, 3} {
		t.Errorf("%v %v", to, ok)
	}
	packet[0] = 0x60
	for _, other := range [][]byte{packet, packet[:10], {}} {
		if _, ok := destination(other); ok {
			t.Errorf("%v was accepted as an IPv4 packet", other)
		}
	}
}
