// Package middlebox identifies a device between two nodes from the way in which a handshake fails: a captive portal
// or web server ([WebError]), a path that drops large packets ([StallError]), or a load balancer that sends the PROXY
// protocol ([ErrProxyProtocol]). [Handshake] is the client side of every TLS handshake with a gossip port.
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

// ServerName is the TLS server name (SNI) in every handshake with a gossip port. It is for firewalls that require a
// name, and for routers that multiplex port 443 by name. Nodes ignore it, and all use the same one because they are not
// addressed by DNS name.
const ServerName = "parley.internal"

// WebError means that a web server answered instead of a node. The failure may be temporary, because a captive portal
// stops interfering after the user logs in.
type WebError struct {
	TLS    bool   // false if the answer was plain HTTP
	Issuer string // issuer of the server's certificate, if any; not verified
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

// StallError means that TCP connected but the TLS handshake timed out. The handshake sends the first large packets,
// so the path may be dropping them.
type StallError struct {
	Err error // the context's cause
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

const minStall = time.Second

// Interrupted returns the error for a handshake that ctx interrupted after the duration waited. The result is the cause
// of ctx, or a *StallError if the handshake appears to have stalled.
func Interrupted(ctx context.Context, waited time.Duration) error {
	cause := context.Cause(ctx)
	if waited < minStall || errors.Is(cause, context.Canceled) || errors.Is(cause, net.ErrClosed) {
		return cause
	}
	return &StallError{cause}
}

// TLS alerts that web servers send.
const (
	alertVersion     = 70
	alertUnknownName = 112
	AlertNoProtocol  = 120 // also sent by a node without a certificate that shares no gossip key with the client
)

func IsAlert(err error, alert tls.AlertError) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error" && op.Err.Error() == alert.Error()
}

// Handshake runs a client handshake, and modifies config. certified means that the client offers the ALPN protocol of
// nodes with certificates. After an error, the caller must close raw.
//
// Any error is a *WebError, ErrProxyProtocol, or an error from [Interrupted] or package tls.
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

func checkNotWeb(cs tls.ConnectionState) error {
	cert := cs.PeerCertificates[0]
	if cs.NegotiatedProtocol == "" || len(cert.URIs) == 0 && len(cert.DNSNames) > 0 {
		return &WebError{TLS: true, Issuer: cert.Issuer.String()}
	}
	return nil
}

// Recognized reports whether err wraps one of this package's errors, whose texts include advice.
func Recognized(err error) bool {
	return errors.As(err, new(*WebError)) || errors.As(err, new(*StallError)) || errors.Is(err, ErrProxyProtocol)
}
