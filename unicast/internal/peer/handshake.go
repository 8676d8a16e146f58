package peer

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
)

// handshake describes one attempt to connect.
type handshake struct {
	kind   Kind
	node   string
	ep     codec.Endpoint
	tunnel net.Conn      // nil: it dials
	limit  time.Duration // 0: by the round trip
	early  bool          // see sp.Overlay

	// overdue, if not nil, is called when the time of the attempt is up, and the attempt goes on within the
	// limits of package sp. Otherwise it ends then.
	overdue func()
}

// handshake connects to a node's endpoint. Both nodes have certificates, or neither.
func (p *Pool) handshake(ctx context.Context, h handshake) (conn connection, err error) {
	err = p.withinDialTime(ctx, h, func(ctx context.Context, cfg sp.Config) error {
		if h.kind == Pushes {
			conn, err = sp.DialPushConn(ctx, h.ep.URL, cfg)
		} else {
			conn, err = sp.DialRequestConn(ctx, h.ep.URL, cfg)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// DialConfig returns the settings for a connection to one endpoint of node.
func (p *Pool) DialConfig(node string, kind Kind) sp.Config {
	cfg := p.SP.WithRouter(p.Router, kind.service())
	cfg.Node = node
	return cfg
}

// withinDialTime runs dial with the settings and the time for h.
func (p *Pool) withinDialTime(ctx context.Context, h handshake, dial func(context.Context, sp.Config) error) error {
	cfg := p.DialConfig(h.node, h.kind)
	switch secure := strings.HasPrefix(h.ep.URL, "tls+tcp://"); {
	case !h.ep.IsSP():
		return &sp.URLError{URL: h.ep.URL, Reason: "the peer advertises it in place of its mailbox, which is at tcp:// or tls+tcp://"}
	case secure && cfg.Identity == nil:
		return fmt.Errorf("%w: the peer requires a certificate, and this node has none", sp.ErrIdentity)
	case !secure && cfg.Identity != nil:
		return fmt.Errorf("%w: the peer's endpoint has no TLS", sp.ErrIdentity)
	}
	if h.tunnel != nil {
		cfg = cfg.WithRouter(nil, "")
		underlay.SP(&cfg, tunnelNetwork{tunnel: h.tunnel})
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if h.overdue == nil {
		h.overdue = cancel
	}
	limit := cmp.Or(h.limit, p.TimeFor(h.node, dialTrips, DialTimeout))
	due, timer := time.Now().Add(limit), time.AfterFunc(limit, sync.OnceFunc(h.overdue))
	defer timer.Stop()

	// TCP's handshake is the first measure of the round trip, and the rest of the dial gets its time from that.
	connected := func(roundTrip time.Duration) {
		timer.Reset(max(time.Until(due), dialTrips*roundTrip))
		p.mu.Lock()
		defer p.mu.Unlock()
		if h.tunnel == nil {
			p.peer(h.node).lastTrip = roundTrip
		}
	}
	overlay := p.Overlay
	overlay.Early, overlay.Connected = h.early, connected
	err := dial(ctx, cfg.WithOverlay(overlay))
	if err != nil && ctx.Err() != nil {
		return errNoConnection
	}
	return Cause(err)
}
