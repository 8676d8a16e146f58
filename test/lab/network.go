package main

import (
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The hosts of a network. far and third are next to each other, and near is behind the link.
const (
	near = iota
	far
	third
)

var hostNames = [...]string{near: "near", far: "far", third: "third"}

// A network is three hosts and the emulator that carries all packets between them.
// No packet can leave it.
type network struct {
	hosts    [len(hostNames)]*host
	up, down wire // from and to near

	cut      atomic.Bool // nothing passes the link
	indirect atomic.Bool // nothing passes between near and far
	closing  atomic.Bool
	done     chan struct{}
}

func newNetwork(l link) (*network, error) {
	n := &network{done: make(chan struct{})}
	for i, w := range []*wire{&n.up, &n.down} {
		w.link = l
		w.random = rand.New(rand.NewPCG(1, uint64(i)))
	}
	for i := range n.hosts {
		h, err := newHost(i, l.congestion)
		if err != nil {
			for _, made := range n.hosts[:i] {
				made.close()
			}
			return nil, err
		}
		n.hosts[i] = h
	}
	go n.emulate() // close ends it and waits
	return n, nil
}

func (n *network) close() {
	n.closing.Store(true)
	<-n.done
	for _, h := range n.hosts {
		h.close()
	}
}

// emulate moves packets until the network closes. It waits in ppoll, because Go's timers
// round short waits up to a millisecond.
func (n *network) emulate() {
	defer close(n.done)

	// The link must keep its time while the nodes use all processors. The thread ends with this goroutine.
	runtime.LockOSThread()
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), -15)

	var devices []unix.PollFd
	for _, h := range n.hosts {
		devices = append(devices, unix.PollFd{Fd: int32(h.device), Events: unix.POLLIN})
	}
	buffer := make([]byte, maxPacket)
	for !n.closing.Load() {
		now := time.Now()
		wait := n.up.deliver(now, 50*time.Millisecond, n.write)
		wait = n.down.deliver(now, wait, n.write)
		timeout := unix.NsecToTimespec(int64(max(wait-time.Since(now), 0)))
		if _, err := unix.Ppoll(devices, &timeout, nil); err != nil {
			continue // a signal
		}
		for from, device := range devices {
			if device.Revents != 0 {
				n.read(from, buffer)
			}
		}
	}
}

// read routes the packets that a host has sent, but not so many that due ones are late.
func (n *network) read(from int, buffer []byte) {
	for range 16 {
		size, err := unix.Read(n.hosts[from].device, buffer)
		if err != nil {
			return
		}
		n.route(from, buffer[:size])
	}
}

func (n *network) route(from int, p packet) {
	if !p.isIPv4() {
		return
	}
	to := p.destination() - 1
	switch {
	case to < 0 || to >= len(n.hosts):
		// There is no such host.
	case from != near && to != near:
		n.write(p)
	case n.cut.Load(), n.indirect.Load() && (from == far || to == far):
		// The packet is lost.
	case from == near:
		n.up.send(p, time.Now())
	default:
		n.down.send(p, time.Now())
	}
}

func (n *network) write(p packet) {
	_, _ = unix.Write(n.hosts[p.destination()-1].device, p) // an error is a lost packet
}
