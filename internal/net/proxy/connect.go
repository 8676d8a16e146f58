package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

const (
	// dialTimeout limits the connection to the proxy. It allows for three SYNs, but is short enough that a join reports
	// the proxy as unreachable, not the seed.
	dialTimeout = 4 * time.Second

	maxAnswer = 16 << 10 // status lines and headers
)

const (
	statusForbidden    = 403
	statusUnauthorized = 401 // some proxies send this for a wrong password
	statusNeedsAuth    = 407
)

// Error means that the proxy did not make the connection. It does not wrap the socket's error, because a refusal or
// reset by the proxy implies nothing about the peer.
type Error struct {
	Proxy  Address
	Target string // "host:port"
	Status int    // HTTP status; 0 if there was no response
	reason string // set if Status is 0
}

func (e *Error) Error() string {
	var next string
	switch {
	case e.Status == 0:
		return fmt.Sprintf(wiretext.Proxy+"%v %s; check its address, and that it is running", e.Proxy, e.reason)
	case e.isAuthFailure() && e.Proxy.HasPassword():
		return fmt.Sprintf(wiretext.Proxy+"%v rejects the user name or password (HTTP %d); check them, and that the proxy supports Basic authentication", e.Proxy, e.Status)
	case e.isAuthFailure():
		return fmt.Sprintf(wiretext.Proxy+"%v requires a password (HTTP %d); specify it as http://USER:PASSWORD@%[1]v", e.Proxy, e.Status)
	case e.Status == statusForbidden:
		next = "its rules forbid the connection; many proxies allow only port 443, so run the node on that port, or have the address allowed"
	case e.Status >= 500:
		next = "it cannot reach or resolve that address; check the address, and that a node is running there"
	default:
		next = "check that it is an HTTP proxy that allows CONNECT"
	}
	return fmt.Sprintf(wiretext.Proxy+"%v does not connect to %s (HTTP %d): %s", e.Proxy, e.Target, e.Status, next)
}

func (e *Error) isAuthFailure() bool {
	return e.Status == statusNeedsAuth || e.Status == statusUnauthorized
}

// connect asks the proxy for a connection to target. Any error is an *Error or the error of ctx.
func (p *Proxy) connect(ctx context.Context, target string) (*underlay.Spliced, error) {
	dialing, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	begun := time.Now()
	conn, err := p.inner.DialContext(dialing, p.address.hostPort)
	if err != nil {
		return nil, p.failure(ctx, target, "cannot be reached", err)
	}
	toProxy := time.Since(begun)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	status, err := p.request(conn, target)
	switch {
	case !stop():
		return nil, ctx.Err()
	case err != nil:
		err = p.failure(ctx, target, "did not respond to CONNECT "+target, err)
	case status/100 != 2:
		err = &Error{Proxy: p.address, Target: target, Status: status}
	default:
		// The response took one round trip to the proxy, plus one from the proxy to the target.
		return &underlay.Spliced{Conn: conn, OnwardRoundTrip: max(time.Since(begun)-2*toProxy, 0)}, nil
	}
	_ = conn.Close()
	return nil, err
}

func (p *Proxy) failure(ctx context.Context, target, what string, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if op, ok := err.(*net.OpError); ok {
		err = op.Err // omit the addresses
	}
	return &Error{Proxy: p.address, Target: target, reason: what + ": " + err.Error()}
}

func (p *Proxy) request(conn net.Conn, target string) (status int, err error) {
	head := "CONNECT " + target + " HTTP/1.1\r\nHost: " + target + "\r\nUser-Agent: parley\r\n"
	if p.address.HasPassword() {
		head += "Proxy-Authorization: Basic " + *p.address.basic + "\r\n"
	}
	if _, err := io.WriteString(conn, head+"\r\n"); err != nil {
		return 0, err
	}
	return readStatus(conn)
}

var errNotHTTP = errors.New("its response is not HTTP")

// readStatus reads the headers of the final response, and nothing beyond them. It discards the text, which may echo
// the password.
func readStatus(r io.Reader) (status int, err error) {
	limited := &io.LimitedReader{R: r, N: maxAnswer}
	for status < 200 {
		line, err := readLine(limited)
		if err != nil {
			return 0, err
		}
		words := strings.Fields(line)
		if len(words) < 2 || !strings.HasPrefix(line, "HTTP/1.") {
			return 0, errNotHTTP
		}
		status, err = strconv.Atoi(words[1])
		if err != nil || status < 100 || status > 599 {
			return 0, errNotHTTP
		}
		for line != "" {
			line, err = readLine(limited)
			if err != nil {
				return 0, err
			}
		}
	}
	return status, nil
}

func readLine(r *io.LimitedReader) (string, error) {
	var line []byte
	var next [1]byte
	for r.N > 0 {
		if _, err := io.ReadFull(r, next[:]); err != nil {
			return "", err
		}
		if next[0] == '\n' {
			return strings.TrimSuffix(string(line), "\r"), nil
		}
		line = append(line, next[0])
	}
	return "", errNotHTTP
}
