package hub

import (
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// This file is the fast path for sends and requests. The goroutine that reads from a peer writes the message directly
// to a listener's connection, and the answer returns the same way. No goroutine or timer is started per message.

const sweepInterval = 25 * time.Millisecond

var errGivenBack = fmt.Errorf("%w: %w", unicast.ErrBusy, errUnseen)

// fastMessages pools zeroed messages for the fast path. Allocating them would cost 5% of its throughput.
var fastMessages = sync.Pool{New: func() any { return new(message) }}

// Start accepts a message only if a listener can take it immediately and no other listener needs a copy.
func (h *Hub) Start(p wiring.Pending, um *unicast.Message, b *flush.Batch) bool {
	id, now := um.ID.String(), time.Now()
	m := fastMessages.Get().(*message)
	m.Kind, m.Topic, m.Group = kindName(um.Kind), um.Topic, um.Group
	m.pending, m.lane.plain, m.Deadline = p, um.Plain, p.Deadline()
	h.mu.Lock()
	defer h.unlock(b)
	h.arrivals++
	m.number = h.arrivals
	a := h.audienceOfLocked(m.Group, m.Topic)
	l := nextFree(a.listeners, m)
	if l == nil || !l.takesFastPath() || a.find((*listener).getsCopies) != nil {
		return false
	}
	h.offered = api.Message{
		Time: now, Kind: m.Kind, ID: id, From: um.From, Proven: um.Proven,
		Topic: um.Topic, Body: um.Body, Headers: um.Headers, Plain: um.Plain, Group: um.Group, Remote: h.remote.text(um.Remote),
		Deadline: m.Deadline, Expires: um.Expires,
	}
	isTaken := l.opts.Sink.Offer(l.seq+1, &h.offered, b)
	h.offered.Body = nil
	if !isTaken {
		return false
	}
	d := &delivery{to: l, msg: m}
	l.enter(d)
	l.given[d.seq] = d
	h.occupyLocked(d, now)
	h.scheduleSweepLocked(l)
	return true
}

// takesFastPath reports whether l may be given a message whose body the hub does not keep. A listener that runs
// commands is excluded, because it can return a message unhandled, and rerouting that message would need the body.
func (l *listener) takesFastPath() bool {
	return l.opts.Sink != nil && !l.opts.Paused && len(l.unsent) == 0
}

func (h *Hub) scheduleSweepLocked(l *listener) {
	if l.isSwept {
		return
	}
	l.isSwept = true
	h.swept = append(h.swept, l)
	if len(h.swept) == 1 {
		time.AfterFunc(sweepInterval, h.sweep)
	}
}

// sweep cancels the fast-path messages whose senders have given up.
func (h *Hub) sweep() {
	var b flush.Batch
	defer b.Flush()
	h.mu.Lock()
	defer h.unlock(&b)
	listeners := h.swept
	h.swept = nil
	for _, l := range listeners {
		l.isSwept = false
		for _, d := range l.given {
			if d.msg.pending == nil || d.msg.at != d {
				continue
			}
			if err := d.msg.pending.Err(); err != nil {
				h.cancelLocked(d, err)
			} else {
				h.scheduleSweepLocked(l)
			}
		}
	}
}

// addrText caches the string form of the last address, because consecutive messages usually come from the same peer.
type addrText struct {
	addr *net.TCPAddr
	last string
}

func (t *addrText) text(addr net.Addr) string {
	if addr == nil {
		return ""
	}
	if tcp, _ := addr.(*net.TCPAddr); tcp == nil || tcp != t.addr {
		t.addr, t.last = tcp, addr.String()
	}
	return t.last
}
