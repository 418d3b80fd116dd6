// Command network emulates the network between the hosts of a test, and works on kernels without netem. Each host has a
// TUN device. Packets cross a link that can be cut, slowed or made lossy, independently in each direction.
//
//	network [-seed N] NAME=ADDRESS...
//
// It creates a device NAME for each host in its own network namespace and prints "ready". It then reads one JSON Rule
// per line from standard input, applies it and prints "ok". At end of input it exits, which removes the devices.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// maxPacketSize exceeds the size of any IP packet.
const maxPacketSize = 1 << 16

type host struct {
	name    string
	address [4]byte
	device  *os.File
}

type network struct {
	hosts []host
	mutex sync.Mutex
	links map[[2]string]*link
}

func openDevice(name string) (*os.File, error) {
	descriptor, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, fmt.Errorf("invalid device name %q: %w", name, err)
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(descriptor, unix.TUNSETIFF, request); err != nil {
		return nil, fmt.Errorf("could not create device %s: %w", name, err)
	}
	// Non-blocking mode lets the Go runtime poll the device instead of blocking a thread.
	if err := unix.SetNonblock(descriptor, true); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(descriptor), name), nil
}

// destination returns the destination address of an IPv4 packet, or false for any other packet.
func destination(packet []byte) ([4]byte, bool) {
	if len(packet) < 20 || packet[0]>>4 != 4 {
		return [4]byte{}, false
	}
	return [4]byte(packet[16:20]), true
}

func (n *network) forward(from *host) error {
	packet := make([]byte, maxPacketSize)
	for {
		size, err := from.device.Read(packet)
		if err != nil {
			return fmt.Errorf("reading from %s: %w", from.name, err)
		}
		address, isIPv4 := destination(packet[:size])
		if !isIPv4 {
			continue
		}
		for i := range n.hosts {
			if n.hosts[i].address == address {
				n.send(from, &n.hosts[i], packet[:size])
			}
		}
	}
}

func (n *network) send(from, to *host, packet []byte) {
	n.mutex.Lock()
	link, now := n.links[[2]string{from.name, to.name}], time.Now()
	delays, hasJitter := link.transmit(now, len(packet)), link.rule.JitterMs > 0
	n.mutex.Unlock()
	for _, delay := range delays {
		if delay == 0 {
			// Writes fail while the device is down. Dropping the packet is the realistic outcome.
			_, _ = to.device.Write(packet)
			continue
		}
		delayed := append([]byte(nil), packet...)
		if hasJitter {
			time.AfterFunc(delay, func() { _, _ = to.device.Write(delayed) })
			continue
		}
		select {
		case link.inFlight <- delayedPacket{now.Add(delay), delayed}:
		default:
		}
	}
}

func (n *network) set(rule Rule) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	link, exists := n.links[[2]string{rule.From, rule.To}]
	if !exists {
		return fmt.Errorf("no link from %q to %q: use host names from the command line", rule.From, rule.To)
	}
	link.rule, link.busyUntil = rule, time.Time{}
	return nil
}

func run(seed uint64, arguments []string) error {
	n := &network{links: map[[2]string]*link{}}
	for _, argument := range arguments {
		name, text, _ := strings.Cut(argument, "=")
		address, err := netip.ParseAddr(text)
		if err != nil || !address.Is4() {
			return fmt.Errorf("%q must be NAME=ADDRESS with an IPv4 address", argument)
		}
		device, err := openDevice(name)
		if err != nil {
			return err
		}
		n.hosts = append(n.hosts, host{name, address.As4(), device})
	}
	for i, from := range n.hosts {
		for j, to := range n.hosts {
			random := rand.New(rand.NewPCG(seed, uint64(i*len(n.hosts)+j)))
			inFlight := make(chan delayedPacket, maxInFlight)
			n.links[[2]string{from.name, to.name}] = &link{random: random, inFlight: inFlight}
			go deliver(inFlight, to.device)
		}
	}
	for i := range n.hosts {
		go func() {
			fmt.Fprintln(os.Stderr, "network:", n.forward(&n.hosts[i]))
			os.Exit(1)
		}()
	}
	fmt.Println("ready")
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var rule Rule
		if err := json.Unmarshal(lines.Bytes(), &rule); err != nil {
			return fmt.Errorf("invalid rule %q: %w", lines.Text(), err)
		}
		if err := n.set(rule); err != nil {
			return err
		}
		fmt.Println("ok")
	}
	return lines.Err()
}

func main() {
	seed := flag.Uint64("seed", 1, "random seed for packet loss, duplication and jitter")
	flag.Parse()
	if err := run(*seed, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "network:", err)
		os.Exit(1)
	}
}
