package peer

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
)

// A relay also splices the connections of package netconn. Their tunnel drops its own TLS after the opening:
// the ends authenticate each other, and a renewal of the relay's certificate must not end them.

var errNoListeners = errors.New("the node takes no connections")

// SpliceListeners is the sender's side: it has relay connect to the listeners of node.
func (p *Pool) SpliceListeners(ctx context.Context, relay, node string, instance uint64) (net.Conn, error) {
	conn, err := p.openTunnel(ctx, relay, codec.SpliceListeners, node, instance)
	if err != nil {
		return nil, err
	}
	p.NoteRelay(relay, node, true)
	return &underlay.Spliced{Conn: conn.(*sp.Tunnel).Strip()}, nil
}

// dialListeners is the relay's side. ep is the node's endpoint for calls, which has its address.
func (p *Pool) dialListeners(ctx context.Context, node string, ep codec.Endpoint, limit time.Duration) (net.Conn, error) {
	_, hostport, _ := strings.Cut(ep.URL, "://")
	address, err := netip.ParseAddrPort(hostport)
	if err != nil || p.Router == nil {
		return nil, errNoListeners
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := underlay.DialConnections(ctx, p.Router, node, address.Addr())
	if errors.Is(err, underlay.ErrDirect) {
		return nil, errNoListeners
	}
	return conn, err
}
