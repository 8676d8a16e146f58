package session

import (
	"bytes"
	"fmt"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

// smallReply is the size up to which a reply is never parked, because the fault that reports its loss would be no
// smaller.
const smallReply = 256

// replyBuffer limits the memory of the replies that are waiting (parked) for slow clients, across all sessions.
// Unlike a message, a reply cannot wait at its sender. When the buffer is full, the client that has gone longest
// without reading loses its replies, so frozen clients do not affect the others.
type replyBuffer struct {
	large *largePool // large replies being written to remote clients; they share the limit of the memory field

	mu       sync.Mutex // acquired after output.mu
	memory   budget.Account
	clock    uint64
	lastRead map[*output]uint64 // for each output with parked replies, the clock value at its last progress
}

// A parkedReply is the result of a request that waits outside the output buffer, where it can still be dropped.
type parkedReply struct {
	to     *session
	ref    frame.Ref
	member string
	body   []byte
	fault  *api.Fault // if set, the request has failed, and body is the output of its command

	query *query // set if the request is part of a query; member is then its node
	seq   uint64
}

func (r parkedReply) append(b []byte) []byte {
	if r.fault != nil || r.query != nil {
		return r.frameWith(r.fault).AppendValue(b, r.body, r.to.raw)
	}
	return frame.AppendReply(b, r.ref, r.member, r.body, r.to.raw)
}

func (r parkedReply) pieces() frame.Pieces {
	if r.fault != nil || r.query != nil {
		return r.frameWith(r.fault).ValuePieces(r.body, r.to.raw)
	}
	return frame.ReplyPieces(r.ref, r.member, r.body, r.to.raw)
}

func (r parkedReply) frameWith(f *api.Fault) *frame.FromAgent {
	if r.query != nil {
		return &frame.FromAgent{Type: frame.TypeReply, Ref: r.ref, Node: r.member, Seq: r.seq, Error: f}
	}
	return &frame.FromAgent{Type: frame.TypeFault, Ref: r.ref, Node: r.member, Error: f}
}

// park queues a reply that does not fit into the output buffer, or a fault if the reply must be dropped. It copies
// the body.
func (o *output) park(r parkedReply) {
	for {
		loser := o.tryPark(r)
		switch loser {
		case nil:
			return
		case o:
			r.to.send(*r.loss(unreadReason))
			return
		}
		loser.dropParked()
	}
}

// tryPark parks r, or returns the output that must lose a reply.
func (o *output) tryPark(r parkedReply) (loser *output) {
	o.lock()
	defer o.unlockAndFlushSoon()
	if o.closed || o.unreadLocked() >= replyBacklog {
		return o
	}
	if loser := o.replyBuffer.take(o, len(r.body)); loser != nil {
		return loser
	}
	r.body = bytes.Clone(r.body)
	o.parked = append(o.parked, r)
	o.parkedBytes += len(r.body)
	if r.query != nil {
		r.query.parked.Add(1)
	}
	return nil
}

// dropParked replaces the oldest parked reply, if any, with a fault that reports its loss. It does so atomically,
// because a goodbye frame in between would tell the client that the request was never started.
func (o *output) dropParked() {
	o.lock()
	defer o.unlockAndFlushSoon()
	if len(o.parked) > 0 {
		o.buf = o.popParkedLocked().loss(unreadReason).Append(o.buf)
	}
}

// unparkLocked moves parked replies into the buffer. It moves at least one, so that other frames cannot starve them.
func (o *output) unparkLocked() {
	if len(o.large) > 0 && o.large[0].pieces.HasStarted() {
		return // wait for the large frame to finish, or buf would grow with each of its pieces
	}
	for moved := 0; len(o.parked) > 0 && moved < assuredBytes && !o.hasLargeReplyLocked(); {
		o.replyBuffer.noteRead(o)
		r := o.popParkedLocked()
		if r.to.needsReservation(r.body) {
			o.unparkLargeLocked(r)
		} else {
			o.buf = r.append(o.buf)
		}
		moved += len(r.body)
	}
}

func (o *output) popParkedLocked() parkedReply {
	r := o.parked[0]
	o.parked[0] = parkedReply{}
	o.parked = o.parked[1:]
	o.parkedBytes -= len(r.body)
	o.replyBuffer.give(o, len(r.body), len(o.parked) == 0)
	if r.query != nil {
		r.query.parked.Done()
	}
	return r
}

const unreadReason = "this connection has more unread data than the agent can buffer; read faster, or make fewer concurrent requests"

func (r parkedReply) loss(reason string) *frame.FromAgent {
	if r.fault != nil {
		return r.frameWith(r.fault.WithAdvice(api.Advise("%s (the command's output was dropped: %s)", r.fault.Advice, reason)))
	}
	why := api.NewFault(api.CodeBusy, api.Unknown, fmt.Sprintf("the request was handled and its reply dropped (%s): %s", api.Unknown, reason), nil)
	return r.frameWith(r.to.fault(why, true))
}

// take reserves size bytes for o. If they do not fit, it returns the output that has gone longest without reading.
func (p *replyBuffer) take(o *output, size int) (stalest *output) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fits := p.memory.Fits(size + p.large.used())
	if !fits { // memory is in use, so the loop finds an output with a parked reply
		for other, read := range p.lastRead {
			if stalest == nil || read < p.lastRead[stalest] {
				stalest = other
			}
		}
		return stalest
	}
	p.memory.Force(size)
	if _, ok := p.lastRead[o]; !ok {
		p.clock++
		p.lastRead[o] = p.clock
	}
	return nil
}

func (p *replyBuffer) give(o *output, size int, isLast bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.memory.Release(size)
	if isLast {
		delete(p.lastRead, o)
	}
}

func (p *replyBuffer) noteRead(o *output) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clock++
	p.lastRead[o] = p.clock
}
