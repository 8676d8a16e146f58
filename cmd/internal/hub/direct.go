package hub

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/flush"
	"github.com/parley-mesh/parley/unicast"
)

// This file is the fast way of a send or request: from the goroutine that reads a peer straight to the
// connection of a listener, and back. No goroutine waits for the answer, and no timer runs for it.

// sweepTime is how often the hub looks for such messages whose senders have given up.
const sweepTime = 25 * time.Millisecond

var errGivenBack = fmt.Errorf("%w: %w", unicast.ErrBusy, errUnseen)

// Start implements unicast.Starter. It takes a message only if nothing speaks against giving it to a listener at once.
func (h *Hub) Start(p *unicast.Pending, m *unicast.Message, b *flush.Batch) bool {
	id, now := m.ID.String(), time.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.waiting) > 0 && h.waiting[m.Topic] > 0 || h.wantsCopy(m.Group, m.Topic) {
		return false
	}
	msg := &h.offered
	*msg = api.Message{
		Time: now, Kind: kindName(m.Kind), ID: id, From: m.From, Proven: m.Proven,
		Topic: m.Topic, Body: m.Body, Headers: m.Headers, Plain: m.Plain, Group: m.Group, Remote: h.remote.text(m.Remote),
	}
	defer func() { msg.Body = nil }()
	l, _ := h.nextFree(msg)
	if l == nil || !l.takesDirectly() || !l.opts.Sink.Offer(l.seq+1, msg, b) {
		return false
	}
	d := &delivery{to: l, msg: api.Message{Kind: msg.Kind, Topic: msg.Topic, Group: msg.Group}, pending: p, pool: h.poolOf(msg)}
	l.number(d)
	l.given[d.seq] = d
	h.occupy(d)
	h.sweepSoon()
	return true
}

// wantsCopy reports whether a printing or watching listener gets messages to group on topic.
func (h *Hub) wantsCopy(group, topic string) bool {
	return slices.ContainsFunc(h.listeners, func(l *listener) bool { return !l.opts.Answer && l.wants(topic) && h.serves(l, group) })
}

// takesDirectly reports whether l may be given a message whose body the hub does not keep. A listener that
// runs commands may give one back, and then another needs the body.
func (l *listener) takesDirectly() bool {
	return l.opts.Sink != nil && !l.opts.Paused && len(l.queue) == 0
}

// finishPending tells the sender of a message on the fast way what became of it.
func finishPending(p *unicast.Pending, topic string, r result, b *flush.Batch) {
	if why, ok := errors.AsType[notStartedError](r.err); ok {
		r.err = why.rejection(topic)
	}
	if !r.attempted {
		r.err = errGivenBack
	}
	p.Finish(r.reply, r.err, b)
}

// sweepSoon makes sure that a sweep is due.
func (h *Hub) sweepSoon() {
	if !h.sweeps {
		h.sweeps = true
		time.AfterFunc(sweepTime, h.sweep)
	}
}

// sweep cancels the messages on the fast way whose senders have given up. It repeats while any are left.
func (h *Hub) sweep() {
	var b flush.Batch
	defer b.Flush()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sweeps = false
	changed := false
	for _, l := range h.listeners {
		for _, d := range l.given {
			if d.pending == nil {
				continue
			}
			err := d.pending.Err()
			if err == nil {
				h.sweepSoon()
				continue
			}
			l.cancel(d, "")
			changed = true
			d.takePending().Finish(nil, err, &b)
		}
	}
	if changed {
		h.notify()
	}
}

func (d *delivery) takePending() (p *unicast.Pending) {
	p, d.pending = d.pending, nil
	return p
}

// addrText remembers the text of the latest address, since a peer's messages come in a row.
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
