package stream

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/nonblock"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// closeNotifyTimeout bounds what a close may spend on telling a TLS peer that this was
// all; what is in its way is a peer that does not read.
const closeNotifyTimeout = 100 * time.Millisecond

// ErrTruncated is the end of a TLS connection without close_notify. Any host on the path can cause it,
// so it is no orderly end.
var ErrTruncated = errors.New("connection truncated: closed without a TLS close_notify")

// HasCertificate reports whether cfg can serve a listener.
func HasCertificate(cfg *tls.Config) bool {
	return len(cfg.Certificates) > 0 || cfg.GetCertificate != nil || cfg.GetConfigForClient != nil
}

// PrepareTLS returns a copy of cfg with full-size records and TLS 1.3 as the default minimum. The same
// applies to the results of GetConfigForClient.
func PrepareTLS(cfg *tls.Config) *tls.Config {
	cfg = cfg.Clone()
	cfg.DynamicRecordSizingDisabled = true // the sealer relies on one record for each write
	if cfg.MinVersion == 0 {
		cfg.MinVersion = tls.VersionTLS13
	}
	if get := cfg.GetConfigForClient; get != nil {
		cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			its, err := get(hello)
			if its == nil || err != nil {
				return its, err
			}
			return PrepareTLS(its), nil
		}
	}
	return cfg
}

// ClientTLS returns cfg with the host of a dialed hostport as the default ServerName.
func ClientTLS(cfg *tls.Config, hostport string) *tls.Config {
	if host, _, err := net.SplitHostPort(hostport); err == nil && cfg.ServerName == "" && !cfg.InsecureSkipVerify {
		cfg = cfg.Clone()
		cfg.ServerName = host
	}
	return cfg
}

// StartTLS runs the TLS handshake. The caller sets conn's deadline and closes it after an error. A dialer gets
// tcp.ErrOverloaded if the listener has called tcp.ReportOverload.
func StartTLS(conn net.Conn, cfg *tls.Config, dialed bool) (*tlsConn, *tls.ConnectionState, error) {
	detector := &tcp.OverloadDetector{Conn: conn}
	under := &underTLS{Conn: detector}
	c := &tlsConn{under: under, hold: hold{closing: make(chan struct{})}}
	if dialed {
		c.Conn = tls.Client(under, cfg)
	} else {
		c.Conn = tls.Server(under, cfg)
	}
	if err := c.Handshake(); err != nil {
		if dialed && detector.IsOverloaded() {
			return nil, nil, tcp.ErrOverloaded
		}
		return nil, nil, tlsError(err)
	}
	under.Conn = conn
	state := c.ConnectionState()
	return c, &state, nil
}

// tlsError separates a failed negotiation from a lost connection.
func tlsError(err error) error {
	_, network := errors.AsType[*net.OpError](err)
	if network || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return wire.HandshakeError(err)
	}
	return fmt.Errorf("%w: %w", wire.ErrTLS, err)
}

// tlsConn is a TLS connection whose ends are quick and honest: closing never waits for
// a peer that does not read, and an end that the peer did not announce is an error.
type tlsConn struct {
	*tls.Conn
	under *underTLS
	hold

	pendingErr error // of a read that brought something first; of the goroutine that reads

	mu        sync.Mutex
	closed    bool
	finishing sync.WaitGroup // CloseWrite
}

// Read reads. io.EOF means that the peer said that this was all.
func (c *tlsConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	switch {
	case err == io.EOF && c.under.ended.Load():
		err = ErrTruncated
	case err != nil && !nonblock.WouldBlock(err) && c.under.unread.Load(): // which crypto/tls takes for a forgery
		err = errUnread
	}
	return n, err
}

// CloseWrite sends close_notify in a goroutine that ends with the connection.
func (c *tlsConn) CloseWrite() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	c.under.mayBlock.Store(true)
	c.finishing.Go(func() { _ = c.Conn.CloseWrite() })
	return nil
}

// Close ends the connection at once, with close_notify if the peer is reading.
func (c *tlsConn) Close() error {
	c.mu.Lock()
	first := !c.closed
	c.closed = true
	c.mu.Unlock()
	if !first {
		return net.ErrClosed
	}
	close(c.closing)
	if c.under.writing.Load() > 0 || c.under.broken.Load() {
		// close_notify would not fit, and crypto/tls would wait.
		err := c.under.Conn.Close()
		c.finishing.Wait()
		return err
	}
	if c.under.raw == nil {
		c.under.mayBlock.Store(true)
	}
	late := time.AfterFunc(closeNotifyTimeout, func() { _ = c.under.Conn.Close() })
	err := c.Conn.Close()
	late.Stop()
	_ = c.under.Conn.Close() // crypto/tls does not when it was called by two at once
	c.finishing.Wait()
	return err
}

// underTLS is the connection under a TLS connection.
type underTLS struct {
	net.Conn
	ended    atomic.Bool     // EOF was read, with or without close_notify
	broken   atomic.Bool     // a write failed
	unread   atomic.Bool     // with errUnread
	writing  atomic.Int32    // writes under way
	mayBlock atomic.Bool     // close_notify may wait for the peer
	held     ciphertext      // sealed and not yet written
	sealed   bool            // a sealer writes
	raw      syscall.RawConn // its

	// Of the goroutine that reads, see tlsConn.readInto.
	nonblocking  bool // it does not wait
	bufferedOnly bool // it makes no system call
	fd           int
	got          int // bytes
}

func (u *underTLS) Read(b []byte) (n int, err error) {
	if u.nonblocking {
		n, err = u.readNow(b)
	} else {
		n, err = u.Conn.Read(b)
	}
	if err == io.EOF {
		u.ended.Store(true)
	}
	return n, err
}

func (u *underTLS) Write(b []byte) (int, error) {
	control := u.sealed && !u.mayBlock.Load()
	kept, err := u.held.keep(b, control && u.raw == nil) // without non-blocking writes it leaves with the next message
	n := len(b)
	if !kept {
		u.writing.Add(1)
		defer u.writing.Add(-1)
		write := u.Conn.Write
		if control {
			write = u.writeControl
		}
		n, err = write(b)
	}
	if err != nil {
		u.broken.Store(true)
		if err == errUnread {
			u.unread.Store(true)
		}
	}
	return n, err
}

// SetWriteDeadline keeps crypto/tls from giving up a close_notify after 5 s.
func (u *underTLS) SetWriteDeadline(t time.Time) error {
	if u.mayBlock.Load() {
		return nil
	}
	return u.Conn.SetWriteDeadline(t)
}

// Underlying returns the connection below TLS, or conn itself.
func Underlying(conn net.Conn) net.Conn {
	if c, ok := conn.(*tlsConn); ok {
		return c.under.Conn
	}
	return conn
}
