package mlnet

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Security authenticates peers. Without keys, it accepts every peer.
type Security struct {
	Identity *identity.Identity // if nil, the gossip key also authenticates streams
	Keys     func() Ring

	OnAccept   func(peer net.Addr, cert *x509.Certificate)  // optional; called when a peer has presented a valid certificate
	OnDistrust func(peer net.Addr, err *identity.PeerError) // optional; called when Client rejects a peer's certificate

	// AdmitGreeting authorizes the peer of a stream for which trust.IsGreeting is true. If it is nil, such a peer needs
	// a valid certificate like any other.
	AdmitGreeting func(*tls.Conn) error
}

// handshakeBytes limits what a peer may send before it is authenticated. It is enough for a certificate chain.
const handshakeBytes = 32 << 10

// protocolCertified is the ALPN protocol of nodes with certificates. Nodes without certificates offer one protocol per
// gossip key, so that they can find a shared key during a rotation.
const protocolCertified = "parley/certified"

// These reasons are sent to a rejected peer.
const (
	textPlain     = "gossip is not encrypted here"
	TextKeyed     = wiretext.KeyNeeded
	TextCertified = wiretext.CertificateNeeded
	TextRejected  = wiretext.CertificateRefused
)

var (
	ErrPlainStream    = errors.New("the peer does not use encryption; give it this node's gossip key, or a certificate")
	ErrTLSStream      = errors.New("the peer uses encryption and this node does not; give this node the peer's gossip key, or a certificate")
	ErrOtherKind      = errors.New("one of the two nodes has a certificate, and the other has only a gossip key")
	ErrOwnCertificate = errors.New("the peer rejects this node's certificate; see the peer's log for the reason")
	errHandshakeBytes = errors.New("the handshake is too large")
	ErrForeignKey     = errors.New(`the peer has a different gossip key; give both nodes the same key ("parley keys list" shows the key IDs)`)
)

func (s Security) config() *tls.Config {
	var c *tls.Config
	if s.Identity != nil {
		c = s.Identity.TLS()
		c.NextProtos = []string{protocolCertified}
	} else {
		c = configOfKeys(s.Keys())
	}
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.Contains(hello.SupportedProtos, protocolCertified) != (s.Identity != nil) {
			return nil, ErrOtherKind
		}
		return nil, nil
	}
	return c
}

// configOfKeys returns a TLS configuration in which both sides prove that they have a shared gossip key.
func configOfKeys(keys []*Key) *tls.Config {
	var protocols []string
	for _, k := range keys {
		protocols = append(protocols, k.protocol())
	}
	var shared *Key // the key that the server chose
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		CurvePreferences:       protocol.Curves(),
		NextProtos:             protocols,
		ClientAuth:             tls.RequireAnyClientCert,
		SessionTicketsDisabled: true, // so that no session outlives its key
		InsecureSkipVerify:     true, // VerifyConnection verifies the peer instead
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			for _, k := range keys { // package tls chooses the protocol in the same way
				if slices.Contains(hello.SupportedProtos, k.protocol()) {
					return &k.proof, nil
				}
			}
			return nil, ErrForeignKey
		},
		VerifyConnection: func(cs tls.ConnectionState) error {
			for _, k := range keys {
				if k.protocol() == cs.NegotiatedProtocol && k.provenBy(cs.PeerCertificates) {
					shared = k
					return nil
				}
			}
			return ErrForeignKey
		},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &shared.proof, nil },
	}
}

// HandshakeError is an authentication failure other than a timeout.
type HandshakeError struct{ Err error }

func (e *HandshakeError) Error() string { return "handshake: " + e.Err.Error() }
func (e *HandshakeError) Unwrap() error { return e.Err }

// Client authenticates an outbound connection, offering the given ALPN protocols first. On error, it closes conn.
//
// It returns a *HandshakeError, an error from package middlebox, or the cause of ctx.
func (s Security) Client(ctx context.Context, conn net.Conn, protocols ...string) (net.Conn, error) {
	if s.Keys() == nil {
		return conn, nil
	}
	config := s.config()
	config.NextProtos = append(protocols, config.NextProtos...)
	c, err := middlebox.Handshake(ctx, conn, config, s.Identity != nil)
	if err != nil {
		defer conn.Close()
		if middlebox.Recognized(err) {
			// The error identifies a middlebox, which is more informative than a handshake failure.
			return nil, err
		}
		if cause := context.Cause(ctx); cause != nil {
			return nil, cause
		}
		if why, rejected := errors.AsType[*identity.PeerError](err); rejected {
			if s.OnDistrust != nil {
				s.OnDistrust(conn.RemoteAddr(), why)
			}
			awaitHangUp(ctx, conn)
		}
		return nil, &HandshakeError{err}
	}
	s.rememberPeer(c)
	return c, nil
}

// awaitHangUp reads briefly until the peer closes conn. Closing with unread data would reset the connection, and the
// peer could miss the TLS alert about its rejection.
func awaitHangUp(ctx context.Context, conn net.Conn) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_ = conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	_, _ = io.CopyN(io.Discard, conn, handshakeBytes)
}

// rememberPeer caches an authenticated peer's certificate, which is needed to verify its short seals.
func (s Security) rememberPeer(c *tls.Conn) {
	if s.Identity != nil {
		cert := c.ConnectionState().PeerCertificates[0]
		_ = friend.Of(s.Identity).Remember(cert.Raw)
		if s.OnAccept != nil {
			s.OnAccept(c.RemoteAddr(), cert)
		}
	}
}

// Server authenticates an inbound connection, and sends a rejected peer the reason where possible. A cover handshake
// does not authenticate the peer, so the caller must check isCover.
func (s Security) Server(ctx context.Context, conn net.Conn) (net.Conn, error) {
	limited := &limitedConn{Conn: conn, r: bufio.NewReaderSize(conn, 512), left: handshakeBytes}
	first, err := limited.r.Peek(1)
	if err != nil {
		return nil, err
	}
	switch encrypted := first[0] == wire.KindTLS; {
	case middlebox.BeginsProxyProtocol(limited.r):
		// A load balancer is prepending a PROXY protocol header to each connection.
		sendLast(conn, []byte(middlebox.ProxyProtocolAnswer))
		return nil, middlebox.ErrProxyProtocol
	case s.Keys() == nil && encrypted:
		sendRejection(conn, textPlain)
		return nil, ErrTLSStream
	case s.Keys() == nil:
		limited.left = math.MaxInt
		return limited, nil
	case !encrypted && s.Identity != nil:
		sendRejection(conn, TextCertified)
		return nil, ErrPlainStream
	case !encrypted:
		sendRejection(conn, TextKeyed)
		return nil, ErrPlainStream
	}
	config := s.config()
	if s.Identity != nil {
		config.NextProtos = []string{protocolCover, trust.Protocol, protocolCertificates, protocolCertified}
		config.VerifyConnection = nil // verified below, so that a rejected peer can be told the reason
	}
	c := tls.Server(limited, config)
	switch err := c.HandshakeContext(ctx); {
	case middlebox.IsAlert(err, alertBadCertificate):
		return nil, ErrOwnCertificate
	case err != nil && strings.Contains(err.Error(), "unsupported application protocols"): // package tls has no error value for this
		return nil, ErrForeignKey
	case err != nil:
		return nil, err
	}
	limited.left = math.MaxInt
	if isCover(c) {
		return c, nil
	}
	if trust.IsGreeting(c) && s.AdmitGreeting != nil { // greetings also accept expired certificates and holders of invitations
		return c, s.AdmitGreeting(c)
	}
	if s.Identity != nil {
		cs := c.ConnectionState()
		if _, err := s.Identity.Peer(&cs); err != nil {
			sendRejection(c, TextRejected+ReasonOf(err))
			return nil, err
		}
	}
	s.rememberPeer(c)
	return c, nil
}

// Nodes send each of these TLS alerts for only one reason.
const (
	alertBadCertificate = 42 // VerifyConnection failed
	AlertOtherKind      = 80 // "internal error", from GetConfigForClient
)

func ReasonOf(err error) string {
	if p, ok := errors.AsType[*identity.PeerError](err); ok {
		return p.Err.Error()
	}
	return err.Error()
}

// IsPeerClosed reports whether the peer closed the connection without giving a reason.
func IsPeerClosed(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && (op.Op == "read" || op.Op == "write") || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

type limitedConn struct {
	net.Conn
	r    *bufio.Reader
	left int
}

func (c *limitedConn) Read(b []byte) (int, error) {
	if c.left == 0 {
		return 0, errHandshakeBytes
	}
	n, err := c.r.Read(b[:min(len(b), c.left)])
	c.left -= n
	return n, err
}

func sendRejection(conn net.Conn, text string) {
	sendLast(conn, wire.Message(wire.KindError, "Error", text[:min(len(text), 1<<10)]))
}

// sendLast sends a final message, and discards input until the peer closes the connection. A peer writes its whole
// state before it reads, and closing with unread data would lose the message.
func sendLast(conn net.Conn, message []byte) {
	if _, err := conn.Write(message); err == nil {
		_, _ = io.CopyN(io.Discard, conn, wire.MaxStream)
	}
}
