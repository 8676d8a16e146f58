package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
)

const (
	// MaxSplices is how many connections a node relays at once to mailboxes, and how many to listeners.
	// One sender may have an eighth of each.
	MaxSplices = 256

	minChunk, maxChunk = 512, 64 << 10 // a reserved topic takes 1 KiB beyond any MaxMessage
)

// spliceChunk returns the size of frames, given the other side's limit.
func (p *Pool) spliceChunk(other uint32) uint32 {
	return max(minChunk, min(other, uint32(p.MaxMessage), maxChunk))
}

// Splice is the relay's side of one inbound connection. The zero value is not open.
// It copies bytes between the sender's tunnel or frames and a TCP connection to the receiver.
type Splice struct {
	// Pool.mu guards these.
	from string // "": not opened
	conn net.Conn
	to   uint64 // the instance at the end of conn
	buf  []byte

	toListeners bool // and not to the mailbox
	ofPushes    bool

	reading sync.Mutex // for the content of buf
}

var errSpliceState = errors.New("the frame does not fit the state of the splice")

// ServeSplice executes a frame of the node from, and returns the encoded answer.
// ctx is that of the inbound connection; the splice ends with it.
func (p *Pool) ServeSplice(ctx context.Context, s *Splice, from string, f codec.SpliceFrame) (_ []byte, err error) {
	p.mu.RLock()
	conn, buf := s.conn, s.buf
	p.mu.RUnlock()
	answer := codec.SpliceFrame{Op: f.Op}
	switch {
	case f.Opens():
		answer.Chunk, err = p.spliceChunk(f.Chunk), p.openSplice(ctx, s, from, f)
	case conn == nil:
		err = errSpliceState
	case f.Op == codec.SpliceWrite:
		_, err = conn.Write(f.Data)
	case f.Op == codec.SpliceEnd:
		err = underlay.CloseWrite(conn)
	case s.reading.TryLock():
		defer s.reading.Unlock()
		n, _ := conn.Read(buf) // no data means the end
		answer.Data = buf[:n]
	default:
		err = errSpliceState
	}
	return answer.Append(nil), err
}

// openSplice dials a member's mailbox or listeners, and never an address that the sender names.
func (p *Pool) openSplice(ctx context.Context, s *Splice, from string, f codec.SpliceFrame) error {
	node, kind := string(f.Data), Calls
	if f.Op == codec.SplicePushes {
		kind = Pushes
	}
	toListeners := f.Op == codec.SpliceListeners
	ep, err := p.Directory.Lookup(node, kind.service())
	switch {
	case !p.Relay:
		return errors.New("relaying is turned off")
	case node == p.name || node == from:
		return errors.New("it is for the relay itself, or for the sender")
	case err != nil:
		return err
	case ep.Instance != f.Instance:
		return ErrReplaced
	}
	if err := p.admitSplice(s, from, toListeners); err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { p.closeSplices(func(other *Splice) bool { return other == s }) })
	limit := p.TimeFor(node, dialTrips, max(DialTimeout, dialTrips*p.splicedRoundTrip(ep.Instance)))
	var conn net.Conn
	if toListeners {
		conn, err = p.dialListeners(ctx, node, ep, limit)
	} else {
		conn, err = p.dialMailbox(ctx, node, kind, ep, limit)
	}
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, wanted := p.splices[s]; !wanted {
		conn.Close()
		return ErrClosed
	}
	s.ofPushes = kind == Pushes
	s.conn, s.to, s.buf = conn, ep.Instance, make([]byte, p.spliceChunk(f.Chunk))
	return nil
}

func (p *Pool) dialMailbox(ctx context.Context, node string, kind Kind, ep codec.Endpoint, limit time.Duration) (net.Conn, error) {
	// A member can advertise the port of another program. Only a mailbox passes this node's own handshake.
	probe, err := p.handshake(ctx, handshake{kind: kind, node: node, ep: ep, limit: limit})
	if err != nil {
		return nil, err
	}
	probe.Close()
	return p.dialTCP(ctx, node, kind, ep.URL, limit)
}

func (p *Pool) admitSplice(s *Splice, from string, toListeners bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	all, own := 0, 0
	for other := range p.splices {
		if other.toListeners != toListeners {
			continue
		}
		all++
		if other.from == from {
			own++
		}
	}
	switch {
	case s.from != "":
		return errSpliceState
	case p.draining.Load() || p.IsClosing():
		return ErrClosed
	case all >= MaxSplices || own >= MaxSplices/8:
		return fmt.Errorf("%w: %d connections are being relayed, %d of them for %s", ErrBusy, all, own, from)
	}
	s.from, s.toListeners, p.splices[s] = from, toListeners, struct{}{}
	return nil
}

// splicedRoundTrip returns the longest round trip of the connections that this node relays to an instance, or 0.
// They may have filled the link.
func (p *Pool) splicedRoundTrip(instance uint64) (longest time.Duration) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	for s := range p.splices {
		if s.conn != nil && s.to == instance {
			longest = max(longest, sp.ProgressOf(s.conn).RoundTrip)
		}
	}
	return longest
}

func (p *Pool) dialTCP(ctx context.Context, node string, kind Kind, url string, limit time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, address, _ := strings.Cut(url, "://")
	if p.Router != nil {
		conn, err := p.Router.Dial(ctx, node, kind.service(), address)
		if !errors.Is(err, underlay.ErrDirect) {
			return conn, err
		}
	}
	if p.Network != nil {
		return p.Network.DialContext(ctx, address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// DrainPushSplices makes the nodes move whose pushes this node relays, and passes on what they have written, within ctx.
func (p *Pool) DrainPushSplices(ctx context.Context) {
	if unfinished := p.pushSplices.Drain(ctx); unfinished > 0 {
		p.Warn(underlay.UndrainedWarning, slog.Int("connections", unfinished))
	}
}

// CloseSplices ends the connections that this node relays.
func (p *Pool) CloseSplices() { p.closeSplices(func(*Splice) bool { return true }) }

func (p *Pool) closeSplices(chosen func(*Splice) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.splices {
		if chosen(s) {
			delete(p.splices, s)
			if s.conn != nil {
				s.conn.Close()
			}
		}
	}
}
