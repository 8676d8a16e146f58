// Package middlebox recognises what stands between two nodes by the way in which a handshake fails: a captive portal
// or web server ([WebError]), a path that drops large packets ([StallError]), or a load balancer that sends the PROXY
// protocol ([ErrProxyProtocol]). [Handshake] is the client's side of each handshake with a gossip port.
package middlebox

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// ServerName is in each handshake with a gossip port, for firewalls that demand a name and for routers that share
// port 443 by it. It is the same for all nodes, since records have no DNS names. Nodes ignore it.
const ServerName = "parley.internal"

// WebError means that something other than a node has answered, as a web server does. A captive portal stops that
// after the login, so the failure is not permanent.
type WebError struct {
	TLS    bool   // else the answer was plain HTTP
	Issuer string // of its certificate, if it showed one; not verified
}

func (e *WebError) Error() string {
	if !e.TLS {
		return wiretext.CaptivePortal + " or a web server responded with HTTP; log in to this network with a browser, or check the address and port"
	}
	how := "instead of a node"
	if e.Issuer != "" {
		how = fmt.Sprintf("with a certificate from %.100q", e.Issuer)
	}
	return wiretext.CaptivePortal + ", a web server or a TLS-terminating proxy responded " + how +
		"; log in to this network with a browser, check the address and port, or have the address exempted from TLS inspection"
}

// StallError means that TCP has connected, and the time has run out in the handshake, whose packets are the first large ones.
type StallError struct {
	Err error // the cause of the context
}

func (e *StallError) Error() string {
	cause := e.Err.Error()
	if e.Err == context.DeadlineExceeded {
		cause = "timed out"
	}
	return cause + ": TCP connected, but " + wiretext.HandshakeStalled + " because the peer is frozen or the path drops large packets; " +
		"in the second case, lower the MTU of this host's interface (try 1280)"
}

func (e *StallError) Unwrap() error { return e.Err }

// minStall is the least wait that says something about a handshake.
const minStall = time.Second

// Interrupted returns the error of a handshake that has waited so long when ctx ended: its cause, or a *StallError.
func Interrupted(ctx context.Context, waited time.Duration) error {
	cause := context.Cause(ctx)
	if waited < minStall || errors.Is(cause, context.Canceled) || errors.Is(cause, net.ErrClosed) {
		return cause
	}
	return &StallError{cause}
}

// Alerts of TLS that web servers send.
const (
	alertVersion     = 70
	alertUnknownName = 112
	AlertNoProtocol  = 120 // also from a node without a certificate, which shares no gossip key with the client
)

// IsAlert reports whether the peer ended the handshake with that alert.
func IsAlert(err error, alert tls.AlertError) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error" && op.Err.Error() == alert.Error()
}

// Handshake runs a client's handshake with config, which it changes. certified says that the client offers the
// protocol of nodes with certificates. The caller closes raw after an error.
//
// Errors: *WebError, ErrProxyProtocol, those of [Interrupted], those of package tls.
func Handshake(ctx context.Context, raw net.Conn, config *tls.Config, certified bool) (*tls.Conn, error) {
	config.ServerName = ServerName
	verify := config.VerifyConnection
	config.VerifyConnection = func(cs tls.ConnectionState) error {
		if err := checkNotWeb(cs); err != nil || verify == nil {
			return err
		}
		return verify(cs)
	}
	start := time.Now()
	conn := tls.Client(raw, config)
	err := conn.HandshakeContext(ctx)
	notTLS, _ := errors.AsType[tls.RecordHeaderError](err)
	switch answer := string(notTLS.RecordHeader[:]); {
	case err == nil:
		return conn, nil
	case ctx.Err() != nil:
		return nil, Interrupted(ctx, time.Since(start))
	case answer == "HTTP/":
		return nil, &WebError{}
	case answer == ProxyProtocolAnswer[:len(answer)]:
		return nil, ErrProxyProtocol
	case IsAlert(err, alertVersion), IsAlert(err, alertUnknownName), certified && IsAlert(err, AlertNoProtocol):
		return nil, &WebError{TLS: true}
	}
	return nil, err
}

// checkNotWeb rejects a server that has chosen none of the protocols, or whose certificate names hosts and no node.
func checkNotWeb(cs tls.ConnectionState) error {
	cert := cs.PeerCertificates[0]
	if cs.NegotiatedProtocol == "" || len(cert.URIs) == 0 && len(cert.DNSNames) > 0 {
		return &WebError{TLS: true, Issuer: cert.Issuer.String()}
	}
	return nil
}

// Recognized reports whether err has one of this package's errors, which say what to do.
func Recognized(err error) bool {
	return errors.As(err, new(*WebError)) || errors.As(err, new(*StallError)) || errors.Is(err, ErrProxyProtocol)
}
