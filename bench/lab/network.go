package main

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The hosts of a network. far and third are next to each other. near and other are each behind a link.
const (
	near = iota
	far
	third
	other
)

var hostNames = [...]string{near: "near", far: "far", third: "third", other: "other"}

// A network is four hosts and the emulator that carries all packets between them.
// No packet can leave it.
type network struct {
	hosts [len(hostNames)]*host

	indirect atomic.Bool // nothing passes between near and far
	closing  atomic.Bool
	done     chan struct{}
}

// A duplex is the wires from and to a host.
type duplex struct{ up, down wire }

func newNetwork(l link) (*network, error) {
	n := &network{done: make(chan struct{})}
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
	for _, i := range []uint64{near, other} {
		n.hosts[i].link = &duplex{
			up:   wire{link: l, random: rand.New(rand.NewPCG(1, 2*i))},
			down: wire{link: l, random: rand.New(rand.NewPCG(1, 2*i+1))},
		}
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
		wait := 50 * time.Millisecond
		// All wires up come first, since they can put packets on a wire down.
		for _, i := range []int{near, other} {
			wait = n.hosts[i].link.up.deliver(now, wait, func(p packet) { n.forward(i, p) })
		}
		for _, i := range []int{near, other} {
			wait = n.hosts[i].link.down.deliver(now, wait, n.hosts[i].receive)
		}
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

// route takes a packet from a host, through its NAT and its link if it has them.
func (n *network) route(from int, p packet) {
	h := n.hosts[from]
	if !p.isIPv4() || h.silent.Load() || p.source() != byte(h.own.Load()) {
		return
	}
	if public := h.public.Load(); public != 0 {
		p.translate(sourceAt, byte(public))
	}
	if h.link == nil {
		n.forward(from, p)
		return
	}
	h.link.up.send(p, time.Now())
}

// forward takes a packet to the host that has its destination, through that host's NAT and link.
func (n *network) forward(from int, p packet) {
	to := slices.IndexFunc(n.hosts[:], func(h *host) bool { return h.outerAddress() == p.destination() })
	if to < 0 {
		return
	}
	h := n.hosts[to]
	if h.silent.Load() || n.indirect.Load() && min(from, to) == near && max(from, to) == far {
		return
	}
	if h.public.Load() != 0 {
		if !p.passesNAT() {
			return
		}
		p.translate(destinationAt, byte(h.own.Load()))
	}
	if n.hosts[from].link != nil {
		h.fromLinks.Add(1)
	}
	if h.link == nil {
		h.receive(p)
		return
	}
	h.link.down.send(p, time.Now())
}
