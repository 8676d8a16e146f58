package home

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

// These rates limit the frames from one control connection. Excess frames are delayed, which slows only that
// connection.
var (
	msgRate   = pace.Rate{Every: 2 * time.Millisecond, Burst: 1024}
	otherRate = pace.Rate{Every: 100 * time.Millisecond, Burst: 32}
)

type frameLimits struct{ msgs, others pace.Bucket }

// delay charges a frame to its rate limit, and returns how long it must wait.
func (l *frameLimits) delay(kind byte) time.Duration {
	if kind == wire.FrameMsg || kind >= wire.FirstFleetFrame {
		return l.msgs.Take(msgRate)
	}
	return l.others.Take(otherRate)
}

// errHangUp closes a control connection without logging an error.
var errHangUp = errors.New("the home closed the connection")

func (s *Server) handleFrame(c *Client, kind byte, body []byte) error {
	switch {
	case kind == wire.FrameMsg:
		s.forwardMsg(c, body)
	case kind >= wire.FirstFleetFrame:
		return s.Frames.Handle(c, kind, body)
	case kind == wire.FrameFollow:
		follow, err := wire.ParseFollow(body)
		if err != nil {
			return err
		}
		s.startFeed(c, follow)
	case !c.Record.Leaf:
		// The remaining frame kinds are valid only from leaves, so ignore them from a watcher.
	case kind == wire.FrameRecord:
		return s.handleRecord(c, body)
	case kind == wire.FrameHomeList:
		return s.handleHomeList(c, body)
	default:
		return s.Frames.Handle(c, kind, body)
	}
	return nil
}

func (s *Server) handleRecord(c *Client, raw []byte) error {
	r, err := s.Verifier.ParseSigned(raw, nil)
	// The leaf has renewed its certificate. Disconnect, so that the next handshake delivers the new one.
	if errors.As(err, new(*pki.UnknownCertificateError)) {
		return errHangUp
	}
	if err != nil || r.Key != c.Record.Key {
		return cmp.Or(err, errors.New("the peer sent the record of another instance"))
	}
	s.Roster.Lock()
	defer s.Roster.Unlock()
	c.Latest = r
	// If the leaf has not listed this node as a home yet, handleHomeList applies the record later.
	if c.Vouched {
		s.Presence.ApplyReportLocked(r)
		s.notifyWatchersLocked(r.Key)
	}
	if r.Leaving { // closing the connection acknowledges the goodbye
		return errHangUp
	}
	return nil
}

func (s *Server) handleHomeList(c *Client, body []byte) error {
	list, err := s.Verifier.ParseHomeList(c.Record, body)
	if err != nil {
		return err
	}
	if !slices.Contains(list.Homes, s.Name) {
		return errors.New("the leaf does not list this node as a home")
	}
	s.Roster.Lock()
	defer s.Roster.Unlock()
	r := c.Latest
	c.Vouched = true
	s.Presence.ApplyReportLocked(r.WithHomeList(list))
	s.Presence.ApplyHomeListLocked(r.Key, list)
	s.noteHomesLocked(c, list.Homes)
	s.notifyWatchersLocked(r.Key)
	return nil
}

// forwardMsg forwards a FrameMsg by one hop. A leaf may address any live instance, but a watcher may address only
// this home's leaves.
func (s *Server) forwardMsg(from *Client, body []byte) {
	key, msg := wire.CutAddressed(body)
	if key == s.Key {
		s.Deliver(msg)
		return
	}
	s.Roster.RLock()
	to := s.Table.Get(key)
	next := s.leaves[key]
	if next == nil && from.Record.Leaf {
		next = s.watchers[key]
	}
	s.Roster.RUnlock()
	switch {
	case len(msg) > wire.MaxPacket:
		s.Malformed.Add(1)
	case next != nil:
		next.Send(wire.FrameMsg, body)
	case from.Record.Leaf && to.Alive():
		_ = s.Sender.SendPacket(to, msg)
	}
}
