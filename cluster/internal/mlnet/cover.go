package mlnet

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/middlebox"
)

// Some firewalls allow only connections to port 443 that start like TLS. On that port, a preamble is therefore
// preceded by a cover, which is a TLS handshake after which both ends revert to plain TCP. Nothing is encrypted
// twice, and the result is still a bare socket.
//
// A cover provides no authentication, and permits only what a bare preamble does.

const (
	protocolCover = "parley/cover"
	coverPort     = 443

	// uncoveredTime is how long an address is dialed without a cover after an earlier release has responded there.
	uncoveredTime = time.Minute
)

var (
	errKnowsNoCover = errors.New("the peer runs an older release")
	errAfterCover   = errors.New("no preamble follows the outer TLS handshake")
)

// needsCover reports whether a preamble to addr needs a cover. A node that accepts inbound connections is assumed not
// to be behind such a firewall.
func (t *Transport) needsCover(addr netip.AddrPort) bool {
	onlyDials := t.Leaf.Load() || t.Observer
	return addr.Port() == coverPort && onlyDials && t.Identity != nil && !t.uncovered.has(addr)
}

// cover runs the client side of a cover handshake. The server sends nothing after the handshake, so package tls
// cannot read too far.
func (t *Transport) cover(ctx context.Context, raw net.Conn) error {
	config := t.Identity.TLS()
	config.VerifyConnection = nil
	// An earlier release selects the second protocol, for which it does not warn if the stream closes without a
	// request.
	config.NextProtos = []string{protocolCover, protocolCertificates, protocolCertified}
	conn, err := middlebox.Handshake(ctx, raw, config, true)
	if err == nil && !isCover(conn) {
		return errKnowsNoCover
	}
	return err
}

func isCover(conn net.Conn) bool {
	c, ok := conn.(*tls.Conn)
	return ok && c.ConnectionState().NegotiatedProtocol == protocolCover
}

// uncovered records the addresses at which an earlier release has responded within uncoveredTime.
type uncovered struct {
	mu    sync.Mutex
	since map[netip.AddrPort]time.Time
}

func (u *uncovered) add(addr netip.AddrPort) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.since == nil {
		u.since = make(map[netip.AddrPort]time.Time)
	}
	maps.DeleteFunc(u.since, func(_ netip.AddrPort, since time.Time) bool { return time.Since(since) >= uncoveredTime })
	u.since[addr] = time.Now()
}

func (u *uncovered) has(addr netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return time.Since(u.since[addr]) < uncoveredTime
}

const recordHeader = 5

// recordConn never reads past the end of a TLS record, so that the preamble after a cover stays in the socket.
type recordConn struct {
	net.Conn
	bounded bool   // if false, reads pass through unchanged
	header  []byte // the part of the next record header read so far
	left    int    // unread bytes in the current record's body
}

func (c *recordConn) Read(b []byte) (int, error) {
	if !c.bounded {
		return c.Conn.Read(b)
	}
	if c.left > 0 {
		n, err := c.Conn.Read(b[:min(len(b), c.left)])
		c.left -= n
		return n, err
	}
	n, err := c.Conn.Read(b[:min(len(b), recordHeader-len(c.header))])
	c.header = append(c.header, b[:n]...)
	if len(c.header) == recordHeader {
		c.left = int(binary.BigEndian.Uint16(c.header[3:]))
		c.header = c.header[:0]
	}
	return n, err
}
