package sp

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// An inbox holds the messages that are waiting for Recv. Each peer has a separate queue, called a lane, and Recv
// serves the lanes round-robin.
//
// Before a reader adds to its lane, it acquires memory from the connection's and the socket's budgets. It stops reading
// while it waits for memory. Recv releases the memory in batches.
type inbox struct {
	s        *Socket
	sendOnly atomic.Bool
	ready    chan struct{} // wakes one waiting receiver

	mu      sync.Mutex
	active  []*lane // the non-empty per-peer queues, served round-robin
	next    int
	waiting int                    // number of blocked receivers
	spare   []received             // a large empty slice, for reuse by any peer's queue
	wanted  func(body []byte) bool // if not nil, rechecks messages that were accepted before a filter changed
}

// A lane holds the messages from one connection, and from later connections to the same address.
type lane struct {
	messages []received
	head     int // index of the first message that Recv has not returned
}

type received struct {
	body []byte
	from *sender
}

// A sender holds what the inbox needs to know about a connection. It may outlive the connection.
type sender struct {
	Message // template without a body
	lane    *lane
	credit  *await.ByteSemaphore // the connection's budget
	freed   int                  // bytes that Recv has returned but that are not yet released to the budgets
}

// keptSlots is the largest slice capacity that a peer's empty queue keeps. A larger slice moves to inbox.spare, so that
// a queue that repeatedly empties does not reallocate each time.
const keptSlots = 1024

func newInbox() *inbox { return &inbox{ready: make(chan struct{}, 1)} }

func receiving(info wire.Protocol, in *inbox, accept accept) role {
	return role{
		info: info, maxHeader: roles[info.SelfName].maxHeader, sends: info != wire.Sub, ordered: true, onShutdown: in.close,
		read: func(l *link, _ *reading) bool {
			ln := new(lane)
			if l.from != nil {
				ln = &l.from.lane
			}
			in.open(l, ln)
			return in.read(l, accept)
		},
		onFinished: in.ended,
	}
}

func (in *inbox) newSocket(r role, cfg Config) (_ *Socket, err error) {
	in.s, err = newSocket(r, cfg)
	return in.s, err
}

func costOf(body []byte) int { return cap(body) + messageCost }

// Recv blocks until the next message arrives or ctx is done. Concurrent callers receive different messages. Each
// connection's messages are returned in order, and connections are served round-robin.
//
// An error matches the context's cause, or ErrClosed after Close or Shutdown. Messages that are still buffered
// when the socket closes are counted as Dropped.
func (in *inbox) Recv(ctx context.Context) (Message, error) {
	in.mu.Lock()
	for ctx.Err() == nil && !in.s.isDraining() {
		if len(in.active) > 0 {
			m := in.takeLocked()
			in.unlock()
			return m, nil
		}
		in.waiting++
		in.mu.Unlock()
		select {
		case <-in.ready:
		case <-ctx.Done():
		case <-in.s.draining:
		}
		in.mu.Lock()
		in.waiting--
	}
	in.unlock()
	return Message{}, callError("receive at", in.s.label(), causeOrClosed(ctx))
}

func (in *inbox) unlock() {
	wake := len(in.active) > 0 && in.waiting > 0
	if in.mu.Unlock(); wake {
		select {
		case in.ready <- struct{}{}:
		default:
		}
	}
}

// takeLocked removes and returns the oldest message of the next peer. The caller holds mu.
func (in *inbox) takeLocked() Message {
	if in.next >= len(in.active) {
		in.next = 0
	}
	ln := in.active[in.next]
	r := ln.messages[ln.head]
	ln.messages[ln.head] = received{}
	ln.head++
	empty := ln.head == len(ln.messages)
	if r.from.freed += costOf(r.body); empty || ln.messages[ln.head].from != r.from || r.from.freed >= in.batchLimit() {
		in.releaseLocked(r.from, 0)
	}
	if !empty {
		in.next++
	} else if in.active = slices.Delete(in.active, in.next, in.next+1); cap(ln.messages) > keptSlots {
		in.spare, *ln = ln.messages[:0], lane{}
	}
	m := r.from.Message
	m.Body = r.body
	return m
}

// batchLimit returns how many bytes a reader collects before it adds them to the inbox, and how many Recv releases
// together.
func (in *inbox) batchLimit() int { return min(stream.ChunkSize, in.s.cfg.QueueBytes/4) }

// releaseLocked returns n bytes, plus from.freed, to both budgets. The caller holds mu.
func (in *inbox) releaseLocked(from *sender, n int) {
	in.s.total.Release(n + from.freed)
	from.credit.Release(n + from.freed)
	from.freed = 0
}

// put adds a batch to the inbox, waiting until it fits. If the connection closes during the wait, the batch is added
// anyway, unless it exceeds the socket's budget.
func (in *inbox) put(l *link, bodies [][]byte) {
	n := 0
	for _, b := range bodies {
		n += costOf(b)
	}
	if n == 0 {
		return
	}
	if !l.credit.Acquire(n, in.s.draining, l.ctx.Done()) {
		l.credit.Take(n)
	}
	if in.s.total.Acquire(n, in.s.draining, l.ctx.Done()) {
		if in.add(l.sender, bodies) {
			return
		}
		in.s.total.Release(n)
	}
	l.credit.Release(n)
	in.s.stats.dropped.Add(uint64(len(bodies)))
	in.s.log.Warn("sp: messages dropped, Recv was not called in time", "peer", l.remote, "messages", len(bodies))
}

func (in *inbox) add(from *sender, bodies [][]byte) bool {
	in.mu.Lock()
	defer in.unlock()
	if in.s.isDraining() {
		return false
	}
	ln := from.lane
	if ln.messages == nil {
		ln.messages, in.spare = in.spare, nil
	} else if ln.head > len(ln.messages)/2 {
		*ln = lane{messages: slices.Delete(ln.messages, 0, ln.head)}
	}
	for _, b := range bodies {
		if in.wanted != nil && !in.wanted(b) {
			in.s.stats.filtered.Add(1)
			in.releaseLocked(from, costOf(b))
		} else if ln.messages = append(ln.messages, received{b, from}); len(ln.messages) == 1 {
			in.active, in.next = slices.Insert(in.active, in.next, ln), in.next+1 // insert at the end of the round-robin order
		}
	}
	return true
}

// An accept function returns the body of a frame, or nil if the frame is not for the inbox. An error closes the
// connection.
type accept func(l *link, frame []byte) (body []byte, err error)

func acceptAll(_ *link, frame []byte) ([]byte, error) { return frame, nil }

// open directs the messages of l to the queue ln. Any earlier connection that used ln must have finished.
func (in *inbox) open(l *link, ln *lane) {
	peer := &l.pipe.peer
	l.sender = &sender{Message{Source: Source{newOrigin(l)}, Remote: l.remote, Peer: peer.name, Node: peer.node}, ln, l.credit, 0}
}

func (in *inbox) read(l *link, accept accept) bool {
	limit := in.batchLimit()
	var batch [][]byte
	weight := 0
	for {
		if l.s.isDraining() {
			in.put(l, batch) // put counts the batch as dropped
			l.dropReady()
			return true
		}
		frame, own, err := l.in.Next()
		var body []byte
		if err == nil {
			body, err = accept(l, frame)
		}
		if err != nil {
			in.put(l, batch)
			l.readFailed(err)
			return true
		}
		if body != nil && in.sendOnly.Load() {
			in.s.stats.dropped.Add(1)
		} else if body != nil {
			body = l.ownBody(body, own)
			batch = append(batch, body)
			weight += costOf(body)
		}
		if weight < limit && l.in.Ready() {
			continue
		}
		in.put(l, batch)
		clear(batch)
		batch, weight = batch[:0], 0
	}
}

// ownBody returns a body that the receiver may retain. It takes over the reader's buffer if that wastes little
// memory, and otherwise copies.
func (l *link) ownBody(body []byte, own bool) []byte {
	if own && l.in.Capacity() <= len(body)+len(body)/2 {
		l.in.Keep()
		return body
	}
	b := make([]byte, len(body))
	copy(b, body)
	return b
}

func (in *inbox) ended(l *link) { l.sender.Source.from.end(l) }

func (in *inbox) close() {
	in.mu.Lock()
	n := in.dropLocked(func([]byte) bool { return true })
	in.mu.Unlock()
	if n > 0 {
		in.s.stats.dropped.Add(uint64(n))
		in.s.log.Warn("sp: messages dropped, the socket closed before they were received", "messages", n)
	}
}

// dropLocked drops the messages for which unwanted returns true, and returns their number. The caller holds mu.
func (in *inbox) dropLocked(unwanted func(body []byte) bool) (n int) {
	in.next, in.active = 0, slices.DeleteFunc(in.active, func(ln *lane) bool {
		*ln = lane{messages: slices.DeleteFunc(ln.messages[ln.head:], func(r received) bool {
			if !unwanted(r.body) {
				return false
			}
			n++
			in.releaseLocked(r.from, costOf(r.body))
			return true
		})}
		return len(ln.messages) == 0
	})
	return n
}
