package share

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// HeartbeatInterval is the time between the beats of both ends. Two and a half without a byte end a connection, and nothing else
// does, however long a transfer takes.
const HeartbeatInterval = 4 * time.Second

const (
	pieceSize = 32 << 10

	// maxFrame limits a whole frame: a state, and what precedes it.
	maxFrame = MaxMerged + 1<<10
)

// channel carries frames of any size over a Conn.
type channel struct {
	Conn
	sharer *Sharer

	isLegacy bool // the peer's release knows no parts and no offers; see detectRelease

	// Only the reader uses this block.
	arriving   assembly
	terms      *wire.Terms   // the peer's latest; nil if it has sent none
	pending    *pendingFetch // from this end's Ask on
	hasRequest bool          // see parseRequest
	answerSize int           // see reserveAnswer

	mu  sync.Mutex
	out []outgoing // bounded by those that call send
}

// outgoing is what is left to write of a frame.
type outgoing struct {
	state      string
	kind       byte
	head, body []byte
	next       func() []byte // if not nil, it makes the bodies of further such frames, and then returns nil
}

// send queues a frame about a state, whose body is head and then body. It does not copy or change them.
func (c *channel) send(state string, kind byte, head, body []byte) {
	c.queue(outgoing{state: state, kind: kind, head: head, body: body})
}

func (c *channel) queue(frame outgoing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.out = append(c.out, frame)
	c.Control.Wake()
}

// appendMore is appendPieces, but waits for the Pass if there is nothing else to write.
func (c *channel) appendMore(ctx context.Context, b []byte) []byte {
	for {
		more, held := c.appendPieces(b)
		if !held || len(more) > 0 {
			return more
		}
		if c.Permit.Await(ctx) != nil {
			c.Control.Close()
			return nil
		}
	}
}

// appendPieces appends about a piece's worth of the queued frames. It stops at one that needs the Pass.
func (c *channel) appendPieces(b []byte) (_ []byte, held bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.out) > 0 && len(b) < pieceSize {
		frame := &c.out[0]
		if !IsReserved(frame.state) && !c.Permit.IsValid() {
			// This node may have missed the peer's revocation.
			return b, true
		}
		if len(frame.body) > pieceSize {
			b = control.AppendFrame(b, wire.FramePiece, frame.head, frame.body[:pieceSize])
			frame.head, frame.body = nil, frame.body[pieceSize:]
			continue
		}
		b = control.AppendFrame(b, frame.kind, frame.head, frame.body)
		if frame.next != nil {
			if frame.body = frame.next(); frame.body != nil {
				continue
			}
		}
		*frame = outgoing{}
		c.out = c.out[1:]
	}
	return b, false
}

// run passes each whole frame to handle, until that fails, the connection ends or ctx does. It closes the connection.
func (c *channel) run(ctx context.Context, handle func(kind byte, body []byte) error) error {
	defer context.AfterFunc(ctx, c.Control.Close)()
	defer c.sharer.discard(&c.arriving)
	defer c.releaseAnswer()
	defer c.endFetch()
	return c.Control.Run(control.Handler{
		More: func(b []byte) []byte { return c.appendMore(ctx, b) },
		Late: func() {},
		Frame: func(kind byte, body []byte) error {
			if kind == wire.FramePiece {
				return c.sharer.addPiece(&c.arriving, body)
			}
			body = c.sharer.complete(&c.arriving, body)
			if kind == wire.FrameSlice && c.pending != nil {
				return c.handleSlice(ctx, body)
			}
			if kind != wire.FrameTerms {
				return handle(kind, body)
			}
			terms, err := wire.ParseTerms(body)
			c.terms = &terms
			return err
		},
	})
}

// detectRelease reads the acceptor's first frame, before run. After an error the connection is closed.
func (c *channel) detectRelease(ctx context.Context) error {
	defer context.AfterFunc(ctx, c.Control.Close)()
	kind, _, err := c.Control.Read()
	if err != nil {
		c.Control.Close()
		return c.explain(ctx, err)
	}
	c.isLegacy = kind == wire.FrameHeartbeat
	if c.isLegacy {
		// An earlier release begins with a beat, which Run will not see and so cannot answer.
		c.Control.Send(wire.FrameEcho, nil)
	}
	return nil
}

var errArrived = errors.New("the awaited frame has arrived")

// await is run until a frame of one kind arrives, whose body is not empty. If asked is not nil, the peer may ask first.
func (c *channel) await(ctx context.Context, wanted byte, asked func(wire.Ask)) (answer []byte, err error) {
	err = c.run(ctx, func(kind byte, body []byte) error {
		if kind == wanted && len(body) > 0 {
			answer = body
			return errArrived
		}
		if kind != wire.FrameAsk || asked == nil {
			return nil
		}
		ask, err := c.parseRequest(body)
		if err == nil {
			asked(ask)
		}
		return err
	})
	if err != errArrived {
		return nil, c.explain(ctx, err)
	}
	return answer, nil
}

// explain words the error that has ended a dialed connection.
func (c *channel) explain(ctx context.Context, err error) error {
	return cmp.Or(context.Cause(ctx), c.sharer.cluster.Explain(err))
}
