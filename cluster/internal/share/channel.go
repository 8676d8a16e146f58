package share

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/tether"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Beat is the time between the beats of both ends. Two and a half without a byte end a connection, and nothing else
// does, however long a transfer takes.
const Beat = 4 * time.Second

const (
	pieceSize = 32 << 10

	// maxNote limits a whole note: a state, and what precedes it.
	maxNote = MaxMerged + 1<<10
)

// channel carries notes of any size over a Conn.
type channel struct {
	Conn
	sharer *Sharer

	isEarlier bool // the peer's release knows no parts and no offers; see learnRelease

	// Only the reader uses this block.
	arriving   assembly
	terms      *wire.Terms // the peer's latest; nil if it has sent none
	asking     *asking     // from this end's Ask on
	hasRequest bool        // see parseRequest
	answerSize int         // see reserveAnswer

	mu  sync.Mutex
	out []outgoing // bounded by those that call send
}

// outgoing is what is left to write of a note.
type outgoing struct {
	state      string
	kind       byte
	head, body []byte
	next       func() []byte // if not nil, it makes the bodies of further such notes, and then returns nil
}

// send queues a note about a state, whose body is head and then body. It does not copy or change them.
func (c *channel) send(state string, kind byte, head, body []byte) {
	c.queue(outgoing{state: state, kind: kind, head: head, body: body})
}

func (c *channel) queue(note outgoing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.out = append(c.out, note)
	c.Tether.Wake()
}

// appendMore is appendPieces, but waits for the Pass if there is nothing else to write.
func (c *channel) appendMore(ctx context.Context, b []byte) []byte {
	for {
		more, held := c.appendPieces(b)
		if !held || len(more) > 0 {
			return more
		}
		if c.Pass.Await(ctx) != nil {
			c.Tether.Close()
			return nil
		}
	}
}

// appendPieces appends about a piece's worth of the queued notes. It stops at one that needs the Pass.
func (c *channel) appendPieces(b []byte) (_ []byte, held bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.out) > 0 && len(b) < pieceSize {
		note := &c.out[0]
		if !IsReserved(note.state) && !c.Pass.IsValid() {
			// This node may have missed the peer's revocation.
			return b, true
		}
		if len(note.body) > pieceSize {
			b = tether.AppendNote(b, wire.NotePiece, note.head, note.body[:pieceSize])
			note.head, note.body = nil, note.body[pieceSize:]
			continue
		}
		b = tether.AppendNote(b, note.kind, note.head, note.body)
		if note.next != nil {
			if note.body = note.next(); note.body != nil {
				continue
			}
		}
		*note = outgoing{}
		c.out = c.out[1:]
	}
	return b, false
}

// run passes each whole note to handle, until that fails, the connection ends or ctx does. It closes the connection.
func (c *channel) run(ctx context.Context, handle func(kind byte, body []byte) error) error {
	defer context.AfterFunc(ctx, c.Tether.Close)()
	defer c.sharer.discard(&c.arriving)
	defer c.releaseAnswer()
	defer c.endAsking()
	return c.Tether.Run(tether.Handler{
		More: func(b []byte) []byte { return c.appendMore(ctx, b) },
		Late: func() {},
		Note: func(kind byte, body []byte) error {
			if kind == wire.NotePiece {
				return c.sharer.keep(&c.arriving, body)
			}
			body = c.sharer.complete(&c.arriving, body)
			if kind == wire.NoteSlice && c.asking != nil {
				return c.takeSlice(ctx, body)
			}
			if kind != wire.NoteTerms {
				return handle(kind, body)
			}
			terms, err := wire.ParseTerms(body)
			c.terms = &terms
			return err
		},
	})
}

// learnRelease reads the acceptor's first note, before run. After an error the connection is closed.
func (c *channel) learnRelease(ctx context.Context) error {
	defer context.AfterFunc(ctx, c.Tether.Close)()
	kind, _, err := c.Tether.Read()
	if err != nil {
		c.Tether.Close()
		return c.explain(ctx, err)
	}
	c.isEarlier = kind == wire.NoteBeat
	if c.isEarlier {
		// An earlier release begins with a beat, which Run will not see and so cannot answer.
		c.Tether.Send(wire.NoteEcho, nil)
	}
	return nil
}

var errArrived = errors.New("the awaited note has arrived")

// await is run until a note of one kind arrives, whose body is not empty. If asked is not nil, the peer may ask first.
func (c *channel) await(ctx context.Context, wanted byte, asked func(wire.Ask)) (answer []byte, err error) {
	err = c.run(ctx, func(kind byte, body []byte) error {
		if kind == wanted && len(body) > 0 {
			answer = body
			return errArrived
		}
		if kind != wire.NoteAsk || asked == nil {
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
