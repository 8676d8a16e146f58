package peer

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// carried holds the pushes that are carried over from a closed link to the next one. These are the pushes that the link
// had accepted but not written. If the link went through a relay or home, they are preceded by repeats: pushes that
// were written but not confirmed. All are sent first on the next link to the same instance, and are lost if none can be
// written for IdleTimeout.
//
// Exactly one goroutine is responsible for the pushes: that of the next link if there is one, and otherwise that of the
// closed link.
type carried struct {
	stall
	numbering *numbering
	spliced   bool // the link went through a relay or home, whose failure can look like a failure of the peer
	pushes    []carriedPush
	bytes     int           // total size of the frames
	url       string        // the endpoint of the last attempt
	err       error         // the error of the last attempt
	sending   bool          // a link is queuing the pushes
	guarded   bool          // the goroutine of a closed link is in redialForCarried
	over      chan struct{} // closed when the pushes are queued or lost
}

// A stall tracks a period in which no carried push was written: when it began, and how many links have been tried.
type stall struct {
	since    time.Time
	tries    int
	detector culprit.Detector
}

type carriedPush struct {
	frame []byte // an envelope or a short frame
	topic string // set only for a short frame
}

// maxRepeats limits the consecutive links on which pushes are resent without progress. One of the pushes may be what
// breaks the links, for example by exceeding the receiver's MaxMessage.
const maxRepeats = 3

// dropRepeats discards the pushes that were already written once, and returns their number. The receiver counts any
// that did not arrive as missing.
func (c *carried) dropRepeats() (count int) {
	count = min(c.numbering.repeats(), len(c.pushes))
	for _, push := range c.pushes[:count] {
		c.bytes -= len(push.frame)
	}
	c.pushes = slices.Delete(c.pushes, 0, count)
	c.numbering.next += uint64(count)
	return count
}

// carryUnwritten closes a push connection that failed with err, and keeps its unsent pushes for the next link.
func (l *Link) carryUnwritten(err error) {
	friend.Of(l.out).Shut()
	if queued, _ := l.out.Queued(); queued > 0 || isDone(l.out) {
		now, cancel := context.WithCancel(context.Background())
		cancel()
		_ = l.out.Shutdown(now) // Close would log the queued pushes as lost
	} else {
		l.out.Close()
	}
	s := l.numbering
	frames := l.out.Unsent()
	written := s.next + max(l.out.Stats().MessagesOut, l.greetings) - l.greetings
	next, spliced := written, false
	if l.resend != nil {
		if copies, first, ok := l.resend.take(); ok {
			// The resend buffer has the unwritten pushes as well as those that the intermediary may have lost.
			frames, next, spliced = copies, first, true
		}
	}
	pushes, size := l.toCarried(frames)

	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	// Progress restarts the timeout for resending these pushes. A relayed link that stayed open counts as progress even
	// if the peer confirmed nothing, because a slow handler can delay confirmations.
	progressed := next > s.next || spliced && l.isOpen() && time.Since(l.openedAt) > confirmAfter
	isStuck := written == s.next && len(pushes) > 0 && err != errMoved
	s.next, s.written, s.broke = next, max(s.written, written), err != errMoved
	c := l.peer.carried
	// If the link broke while it was queuing carried pushes, the rest are still in c, and must follow these.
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
	if c.detector.End(l.trial, isStuck) {
		l.dropCulpritLocked(c)
	}
	if c.tries >= maxRepeats {
		c.dropRepeats()
	}
}

// dropCulpritLocked discards the first carried push, which has ended every link. pool.mu is held.
func (l *Link) dropCulpritLocked(c *carried) {
	size := len(c.pushes[0].frame)
	c.pushes, c.bytes = slices.Delete(c.pushes, 0, 1), c.bytes-size
	c.numbering.next++ // the receiver counts it as missing
	c.stall = stall{since: time.Now()}
	l.pool.Lost(l.peer.name, culprit.Err, 1, size)
	l.pool.Warn("a push was dropped", slog.String("peer", l.peer.name), slog.Int("bytes", size), slog.Any("err", culprit.Err))
}

func (l *Link) toCarried(frames [][]byte) (pushes []carriedPush, size int) {
	l.topics.mu.Lock()
	targets := l.topics.byIndex
	l.topics.mu.Unlock()
	for _, frame := range frames {
		push := carriedPush{frame: frame}
		if index, _, ok := wirefmt.ParseShort(frame); ok {
			// The index in a short frame is valid only on this connection.
			push.topic = targets[index].Topic
		} else if d, ok := wirefmt.ParseDefinition(frame); ok {
			push.frame = d.Envelope
		} else if _, ok := series.ParseStart(frame); ok {
			// Drop the Start frame, because the next link sends its own.
			continue
		}
		pushes, size = append(pushes, push), size+len(push.frame)
	}
	return pushes, size
}

// sendCarried queues the carried pushes on a new connection before any other push. The pushes get new IDs, because a
// receiver considers a connection outdated if its first sequence number is lower than that of another.
func (l *Link) sendCarried() error {
	p, n := l.pool, l.peer
	l.greetings = l.out.Stats().MessagesOut
	p.mu.Lock()
	if n.carried != nil && n.carried.numbering.instance != l.Endpoint.Instance {
		// The pushes were accepted for a previous instance of the node.
		p.loseCarriedLocked(n, ErrReplaced)
	}
	c := n.carried
	if c != nil {
		c.sending = true
		l.trial = c.detector.Begin()
	}
	p.mu.Unlock()
	if l.trial.Idle > 0 {
		select {
		case <-time.After(l.trial.Idle):
		case <-l.out.Done():
		case <-l.ctx.Done():
		}
	}
	if err := l.continueSeries(c); err != nil {
		return err
	}
	l.startResendBuffer()
	var e Encoder
	for c != nil && len(c.pushes) > 0 {
		push := c.pushes[0]
		_, body, short := wirefmt.ParseShort(push.frame)
		env := wirefmt.Envelope{Kind: codec.KindPush, From: p.name, To: n.name, Topic: push.topic, Body: body}
		if !short {
			env, _ = wirefmt.ParseEnvelope(push.frame, wirefmt.MaxBody) // cannot fail, because this node encoded the frame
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

// redialForCarried ensures that a link is dialing for the carried pushes of n, or else counts them as lost.
func (p *Pool) redialForCarried(n *peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := n.carried
	if c == nil || c.guarded {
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
			// During the lookup, a new link took over the pushes, or they were dropped.
		case p.IsClosing():
			p.loseCarriedLocked(n, ErrClosed)
		case NodeFailed(err) && c.spliced && !p.draining.Load() && time.Since(c.since) <= p.IdleTimeout:
			// Keep waiting, because a leaf lists all other nodes as failed while its only home restarts.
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
				delay := redialBackoff.After(c.tries)
				p.mu.Unlock()
				await.Sleep(p.ctx, delay)
				p.mu.Lock()
			}
		}
	}
}

// goneError wraps the Directory's error for a node that has disappeared.
type goneError struct{ error }

func (e goneError) Unwrap() error { return e.error }

// IsGone reports whether cause means that pushes were lost because their receiver failed, left or restarted.
func IsGone(cause error) bool {
	return errors.Is(cause, ErrReplaced) || errors.As(cause, new(goneError))
}

// p.mu is held.
func (p *Pool) loseCarriedLocked(n *peer, cause error) {
	c := n.carried
	unconfirmed := c.dropRepeats() // these may have arrived, so they do not count as lost
	// A receiver that shuts down gracefully reads the unconfirmed pushes and counts any that it does not handle. They
	// should therefore not make this node's Shutdown fail.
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
