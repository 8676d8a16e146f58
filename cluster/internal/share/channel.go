package share

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

	// maxPieces limits the bytes of all notes that have arrived in part.
	maxPieces = 4 * maxNote
)

var errNoMemory = errors.New("too many large transfers of shared states arrive at once")

// channel carries notes of any size over a Conn.
type channel struct {
	Conn
	sharer *Sharer

	pieces [][]byte // of the note that is arriving
	size   int      // their bytes

	mu  sync.Mutex
	out []outgoing // bounded by those that call send
}

// outgoing is what is left to write of a note.
type outgoing struct {
	state      string
	kind       byte
	head, body []byte
}

// send queues a note about a state, whose body is head and then body. It does not copy or change them.
func (c *channel) send(state string, kind byte, head, body []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.out = append(c.out, outgoing{state, kind, head, body})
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
			return b, true
		}
		if len(note.body) > pieceSize {
			b = tether.AppendNote(b, wire.NotePiece, slices.Concat(note.head, note.body[:pieceSize]))
			note.head, note.body = nil, note.body[pieceSize:]
			continue
		}
		b = tether.AppendNote(b, note.kind, slices.Concat(note.head, note.body))
		*note = outgoing{}
		c.out = c.out[1:]
	}
	return b, false
}

// run passes each whole note to handle, until that fails, the connection ends or ctx does. It closes the connection.
func (c *channel) run(ctx context.Context, handle func(kind byte, body []byte) error) error {
	defer context.AfterFunc(ctx, c.Tether.Close)()
	defer c.dropPieces()
	return c.Tether.Run(tether.Handler{
		More: func(b []byte) []byte { return c.appendMore(ctx, b) },
		Late: func() {},
		Note: func(kind byte, body []byte) error {
			if kind == wire.NotePiece {
				return c.keepPiece(body)
			}
			if c.pieces != nil {
				body = slices.Concat(append(c.pieces, body)...)
				c.dropPieces()
			}
			return handle(kind, body)
		},
	})
}

func (c *channel) keepPiece(piece []byte) error {
	switch s := c.sharer; {
	case len(piece) < pieceSize:
		return fmt.Errorf("a piece has only %d bytes", len(piece))
	case c.size+len(piece) > maxNote:
		return fmt.Errorf("a note has more than %d bytes", maxNote)
	case !s.reserve(&s.pieces, len(piece), maxPieces):
		return errNoMemory
	}
	c.pieces = append(c.pieces, piece)
	c.size += len(piece)
	return nil
}

func (c *channel) dropPieces() {
	c.sharer.reserve(&c.sharer.pieces, -c.size, maxPieces)
	c.pieces, c.size = nil, 0
}
