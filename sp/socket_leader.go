package sp

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/flush"
)

// This file decides which goroutine reads the requests of a Replier's or Respondent's connection.
//
// One goroutine at a time, the leader, reads the connection. It gives up that role before it calls a handler, and makes
// sure that a follower is runnable. If the handler waits, in whatever way, Go's scheduler runs the follower, which
// becomes the leader. If the handler returns first, its goroutine resumes leading, and the same follower stays ready for
// the next request. A batch of quick requests thus needs neither a queue nor a goroutine for each.

// serving holds the request-handling state of a connection.
type serving struct {
	departs atomic.Bool   // the connection is closing gracefully after Hangup or Unfollow
	lead    atomic.Uint32 // the flags vacant and followed
	follow  func()        // link.runFollower, which is stored to avoid an allocation

	running  atomic.Int32   // requests that are being handled
	held     atomic.Int64   // the memory of those requests, in bytes
	handlers sync.WaitGroup // counts the same requests
	freed    chan struct{}  // tells the leader that a request has ended; buffered

	// Only the leader modifies these fields.
	hadRequest   bool
	takesNotices bool        // the peer supports notices; see announceID
	batch        flush.Batch // other connections to which the handlers have written; see inboundAPI.Later
	flushedAt    time.Time
}

const (
	vacant   = 1 << iota // the connection has no leader
	followed             // a follower has been started, but has not run yet
)

// detach gives up the leader's role, after it has moved in.Body out of the connection's buffer. It does nothing unless
// g is the leader.
func (g *reading) detach(in *Inbound) {
	if !g.leads {
		return
	}
	l := g.link
	if g.own {
		g.buffer = l.in.TakeBuffer()
	} else if in.Body != nil {
		if cap(g.body) > 2*len(in.Body)+scratchSize { // the limits charge only for the size of the body
			g.body = []byte{}
		}
		g.body = append(g.body[:0], in.Body...)
		in.Body = g.body[:len(in.Body):len(in.Body)]
	}
	g.leads = false
	if l.lead.Or(vacant|followed)&followed == 0 {
		l.s.wg.Add(1)
		go l.follow()
	}
}

func (l *link) runFollower() {
	defer l.s.wg.Done()
	if l.lead.Swap(0)&vacant == 0 {
		return
	}
	await.GrowStack()
	if l.s.role.read(l, nil) {
		l.end()
	}
}

// resumeLeading makes a goroutine whose handler has returned the leader again, and reports whether the role was still
// vacant. Otherwise, it sends the queued reply, because the new leader may be waiting for data.
func (l *link) resumeLeading() bool {
	if l.lead.And(^uint32(vacant))&vacant != 0 {
		return true
	}
	if l.running.Load() == 0 {
		l.out.Flush()
	} else {
		l.out.FlushSoon() // other handlers may be about to reply too
	}
	return false
}

// maxReplyDelay is how long a reply may wait to share a write with the replies to requests that arrived with it.
const maxReplyDelay = 250 * time.Microsecond

// flushIfDue sends the queued replies if the leader is about to wait for data, or they have waited long enough.
func (l *link) flushIfDue() {
	if !l.in.Ready() {
		l.flush()
	} else if time.Since(l.in.ReadAt) > maxReplyDelay && time.Since(l.flushedAt) > maxReplyDelay {
		l.flush()
		l.flushedAt = time.Now()
	}
}

// flush writes everything that the leader has queued. The leader calls it before it waits.
func (l *link) flush() {
	l.batch.Flush()
	l.out.Flush()
}
