package replica

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/netconn"
)

const listenerPrefix = "parley/raft/"

// listenerOf returns the name of a voter's listener. The name includes the disk ID, because Raft does not check which
// voter it has reached.
func listenerOf(id raft.ServerID) string {
	_, disk, _ := strings.Cut(string(id), "/")
	return listenerPrefix + disk
}

// streamLayer implements raft.StreamLayer. Its connections are closed when the voter stops.
type streamLayer struct {
	net.Listener
	network *netconn.Network
	id      raft.ServerID
	running context.Context
	healthy context.Context // the store's health
}

func (l *streamLayer) Addr() net.Addr { return &netconn.Addr{Node: string(l.id)} }

func (l *streamLayer) Accept() (net.Conn, error) { return l.wrap(l.Listener.Accept()) }

func (l *streamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(l.running, timeout)
	defer cancel()
	id := raft.ServerID(to)
	return l.wrap(l.network.Dial(ctx, nodeOf(id), listenerOf(id)))
}

func (l *streamLayer) wrap(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	// Close with a reset, so that the node's shutdown does not wait for unsent data. Raft resends whatever is lost.
	reset := friend.Of(conn.(*netconn.Conn)).Reset
	return &stream{Conn: conn, healthy: l.healthy, reset: reset, release: context.AfterFunc(l.running, reset)}, nil
}

type stream struct {
	net.Conn
	healthy     context.Context
	reset       func()
	release     func() bool
	deadline    time.Time // Raft sets one only on the connections that it dials
	isInRequest bool      // a request is partly read or not yet answered
}

// Read answers pre-vote requests itself, and returns the bytes of all others.
func (s *stream) Read(b []byte) (int, error) {
	for {
		startsRequest := s.deadline.IsZero() && !s.isInRequest
		n, err := s.read(b)
		if !startsRequest || n == 0 || b[0] != rpcPreVote {
			return n, err
		}
		if err := grantPreVote(io.MultiReader(bytes.NewReader(b[1:n]), s), s); err != nil {
			return 0, err
		}
	}
}

// read applies a timeout once an incoming request has started. Raft does not vote while it is receiving a snapshot, so
// a stalled transfer would block elections.
func (s *stream) read(b []byte) (int, error) {
	if s.deadline.IsZero() {
		var limit time.Time
		if s.isInRequest {
			limit = time.Now().Add(rpcTimeout)
		}
		s.isInRequest = true
		_ = s.SetReadDeadline(limit) // Read reports a closed connection
	}
	n, err := s.Conn.Read(b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.reset() // otherwise Raft would try to read the rest
	}
	return n, err
}

func (s *stream) SetDeadline(t time.Time) error {
	s.deadline = t
	return s.Conn.SetDeadline(t)
}

// Write sends nothing after the store has failed; see raftstore.Store. It extends the deadline while it makes progress,
// so that a large entry can cross a slow link.
func (s *stream) Write(b []byte) (written int, err error) {
	if err := context.Cause(s.healthy); err != nil {
		return 0, err
	}
	s.isInRequest = false
	for chunk := range slices.Chunk(b, 64<<10) {
		if written > 0 && !s.deadline.IsZero() && time.Until(s.deadline) < rpcTimeout {
			_ = s.SetDeadline(time.Now().Add(rpcTimeout)) // Write reports a closed connection
		}
		n, err := s.Conn.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

func (s *stream) Close() error {
	s.release()
	s.reset()
	return nil
}
