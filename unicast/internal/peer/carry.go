package peer

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// carried are the pushes that a link had accepted and not written when it ended. Before them come
// the repeats: those that a spliced link had written and holds in its resendBuffer. They go first on the next link
// to the same instance, and are lost when none could be written for IdleTimeout.
//
// Exactly one goroutine owns them: that of the link which dials or sends for them, or else that
// of the last link that ended.
type carried struct {
	stall
	numbering *numbering
	spliced   bool // the link was, so the failure of their node may be that of a third one
	pushes    []carriedPush
	bytes     int           // of their frames
	url       string        // of the last attempt
	err       error         // of the last attempt
	sending   bool          // a link is queuing them
	guarded   bool          // an ended link is in redialForCarried
	over      chan struct{} // closed when they are queued or lost
}

// stall says since when, and over how many links, no carried push was written.
type stall struct {
	since time.Time
	tries int
}

type carriedPush struct {
	frame []byte // an envelope or a short frame
	topic string // of a short frame
}

// maxRepeats is over how many links in a row pushes are repeated without progress. One of them may be the cause,
// as a push over the receiver's MaxMessage is.
const maxRepeats = 3

// dropRepeats gives up the pushes that were written before. The receiver counts those that it has not got.
func (c *carried) dropRepeats() (count int) {
	count = min(c.numbering.repeats(), len(c.pushes))
	for _, push := range c.pushes[:count] {
		c.bytes -= len(push.frame)
	}
	c.pushes = slices.Delete(c.pushes, 0, count)
	c.numbering.next += uint64(count)
	return count
}

// carryUnwritten closes the connection, which ended with err, and keeps the pushes for the next link.
func (l *Link) carryUnwritten(err error) {
	l.out.Shut()
	if queued, _ := l.out.Queued(); queued > 0 || isDone(l.out) {
		now, cancel := context.WithCancel(context.Background())
		cancel()
		_ = l.out.Shutdown(now) // Close would log them as lost
	} else {
		l.out.Close()
	}
	s := l.numbering
	frames := l.out.Unsent()
	written := s.next + max(l.out.Stats().MessagesOut, l.greetings) - l.greetings
	next, spliced := written, false
	if l.resend != nil {
		if copies, first, ok := l.resend.take(); ok {
			// The copies include the unwritten pushes, and also those that the third node may have lost.
			frames, next, spliced = copies, first, true
		}
	}
	pushes, size := l.toCarried(frames)

	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	// After progress the time for giving up begins anew. A slow handler confirms nothing, but its link lasts.
	progressed := next > s.next || spliced && l.isOpen() && time.Since(l.openedAt) > confirmAfter
	s.next, s.written, s.broke = next, max(s.written, written), err != errMoved
	c := l.peer.carried
	// If the link broke while it queued carried pushes, the rest of them is still there, and goes behind these.
	if c == nil {
		if len(pushes) == 0 {
			return
		}
		c = &carried{stall: l.stall, numbering: s, over: make(chan struct{})}
		l.peer.carried = c
	}
	c.pushes, c.bytes = append(pushes, c.pushes...), c.bytes+size
	c.sending, c.spliced, c.url, c.err = false, spliced, l.Endpoint.URL, err
	c.tries++
	if progressed || c.since.IsZero() {
		c.stall = stall{since: time.Now()}
	}
	if c.tries >= maxRepeats {
		c.dropRepeats()
	}
}

// toCarried returns frames of l in a form that suits any link, and their size.
func (l *Link) toCarried(frames [][]byte) (pushes []carriedPush, size int) {
	l.topics.mu.Lock()
	targets := l.topics.byIndex
	l.topics.mu.Unlock()
	for _, frame := range frames {
		push := carriedPush{frame: frame}
		if index, _, ok := codec.ParseShort(frame); ok {
			// The index of a short frame means nothing on another connection.
			push.topic = targets[index].Topic
		} else if d, ok := codec.ParseDefinition(frame); ok {
			push.frame = d.Envelope
		} else if _, ok := series.ParseStart(frame); ok {
			// The next link makes a Start of its own.
			continue
		}
		pushes, size = append(pushes, push), size+len(push.frame)
	}
	return pushes, size
}

// sendCarried queues the carried pushes on a new connection, before it admits users.
// They get new ids, since a receiver takes a connection that begins with a low number for an old one.
func (l *Link) sendCarried() error {
	p, n := l.pool, l.peer
	l.greetings = l.out.Stats().MessagesOut
	p.mu.Lock()
	if n.carried != nil && n.carried.numbering.instance != l.Endpoint.Instance {
		// The pushes were accepted for an instance that has ended.
		p.loseCarriedLocked(n, ErrReplaced)
	}
	c := n.carried
	if c != nil {
		c.sending = true
	}
	p.mu.Unlock()
	if err := l.continueSeries(c); err != nil {
		return err
	}
	l.startResendBuffer()
	var e Encoder
	for c != nil && len(c.pushes) > 0 {
		push := c.pushes[0]
		_, body, short := codec.ParseShort(push.frame)
		env := codec.Envelope{Kind: codec.KindPush, From: p.name, To: n.name, Topic: push.topic, Body: body}
		if !short {
			env, _ = codec.ParseEnvelope(push.frame, codec.MaxBody) // this node has encoded it
		}
		if err := l.Push(l.ctx, &env, &e); err != nil {
			return err
		}
		p.mu.Lock()
		c.pushes[0] = carriedPush{}
		c.pushes, c.bytes = c.pushes[1:], c.bytes-len(push.frame)
		p.mu.Unlock()
	}
	return nil
}

// redialForCarried starts a link for the carried pushes of n unless there is one, or gives them up.
func (p *Pool) redialForCarried(n *peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := n.carried
	if c == nil || c.guarded {
		// Nothing is carried, or the goroutine of another ended link sees to it.
		return
	}
	c.guarded = true
	defer func() { c.guarded = false }()
	ownerless := func() bool { return n.carried == c && !c.sending && n.current[Pushes] == nil }
	for ownerless() {
		p.mu.Unlock()
		ep, err := p.Directory.Lookup(n.name, ServicePushes)
		p.mu.Lock()
		switch {
		case !ownerless():
			// During the lookup a new link has taken the pushes over, or they were given up.
		case p.IsClosing():
			p.loseCarriedLocked(n, ErrClosed)
		case NodeFailed(err) && c.spliced && !p.draining.Load() && time.Since(c.since) <= p.IdleTimeout:
			// A leaf lists all others as failed while its only home restarts.
			p.mu.Unlock()
			await.Sleep(p.ctx, redialMin)
			p.mu.Lock()
		case err != nil:
			p.loseCarriedLocked(n, goneError{err})
		case ep.Instance != c.numbering.instance:
			p.loseCarriedLocked(n, ErrReplaced)
		case time.Since(c.since) > p.IdleTimeout:
			p.loseCarriedLocked(n, c.err)
		default:
			if err := p.startLinkLocked(n, Pushes, ep); err != nil {
				// All connections are in use, or the pool is closing.
				c.tries, c.err = c.tries+1, err
				delay := redialPauses.After(c.tries)
				p.mu.Unlock()
				await.Sleep(p.ctx, delay)
				p.mu.Lock()
			}
		}
	}
}

// goneError is the Directory's error for a node that has disappeared.
type goneError struct{ error }

func (e goneError) Unwrap() error { return e.error }

// IsGone reports whether pushes were lost because their node failed, left or restarted.
func IsGone(cause error) bool {
	return errors.Is(cause, ErrReplaced) || errors.As(cause, new(goneError))
}

// loseCarriedLocked counts and logs the carried pushes of n as lost. p.mu is held.
func (p *Pool) loseCarriedLocked(n *peer, cause error) {
	c := n.carried
	unconfirmed := c.dropRepeats() // they are not known to be lost
	// A receiver that stops in order reads them and counts what it leaves, so they do not fail this node's stop.
	if hasStopped := errors.As(cause, new(goneError)) && !NodeFailed(cause); !hasStopped {
		p.Counters.Unconfirmed.Add(uint64(unconfirmed))
	}
	if unconfirmed > 0 {
		p.Warn("pushes through a home or relay were not confirmed, and may be lost", slog.String("peer", n.name),
			slog.Int("messages", unconfirmed), slog.Any("err", cause))
	}
	c.numbering.next += uint64(len(c.pushes))
	if len(c.pushes) > 0 {
		p.Lost(n.name, cause, len(c.pushes), c.bytes)
		p.Warn("queued pushes were lost", slog.String("peer", n.name), slog.String("url", c.url),
			slog.Int("messages", len(c.pushes)), slog.Int("bytes", c.bytes), slog.Any("err", cause))
	}
	n.endCarriedLocked()
}

func (n *peer) endCarriedLocked() {
	close(n.carried.over)
	n.carried = nil
}
