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

// closeNotifyTimeout limits how long Close may spend sending close_notify, which blocks if the peer is not reading.
const closeNotifyTimeout = 100 * time.Millisecond

// ErrTruncated means that a TLS connection was closed without close_notify. Any host on the path can cause that, so
// it does not count as a graceful close.
var ErrTruncated = errors.New("connection truncated: closed without a TLS close_notify")

func HasCertificate(cfg *tls.Config) bool {
	return len(cfg.Certificates) > 0 || cfg.GetCertificate != nil || cfg.GetConfigForClient != nil
}

// PrepareTLS returns a copy of cfg that uses full-size records and defaults to a minimum of TLS 1.3. The results of
// GetConfigForClient are prepared in the same way.
func PrepareTLS(cfg *tls.Config) *tls.Config {
	cfg = cfg.Clone()
	cfg.DynamicRecordSizingDisabled = true // the sealer relies on each write producing one record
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

func ClientTLS(cfg *tls.Config, hostport string) *tls.Config {
	if host, _, err := net.SplitHostPort(hostport); err == nil && cfg.ServerName == "" && !cfg.InsecureSkipVerify {
		cfg = cfg.Clone()
		cfg.ServerName = host
	}
	return cfg
}

// StartTLS runs the TLS handshake. The caller must set a deadline on conn, and close conn after an error. A dialer
// gets tcp.ErrOverloaded if the listener has called tcp.ReportOverload.
func StartTLS(conn net.Conn, cfg *tls.Config, dialed bool) (*tlsConn, *tls.ConnectionState, error) {
	detector := &tcp.OverloadDetector{Conn: conn}
	under := &underTLS{Conn: detector}
	c := &tlsConn{under: under, closing: make(chan struct{})}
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

// tlsError distinguishes a failed TLS negotiation from a lost connection.
func tlsError(err error) error {
	_, network := errors.AsType[*net.OpError](err)
	if network || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return wire.HandshakeError(err)
	}
	return fmt.Errorf("%w: %w", wire.ErrTLS, err)
}

// A tlsConn is a TLS connection with stricter close semantics: closing never blocks on a peer that is not reading,
// and a close without close_notify is an error.
type tlsConn struct {
	*tls.Conn
	under *underTLS
	hold

	pendingErr error // error from a read that also returned data; owned by the reading goroutine

	mu        sync.Mutex
	closed    bool
	finishing sync.WaitGroup // the goroutine started by CloseWrite
}

// Read returns io.EOF only if the peer sent close_notify.
func (c *tlsConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	switch {
	case err == io.EOF && c.under.ended.Load():
		err = ErrTruncated
	case err != nil && !nonblock.WouldBlock(err) && c.under.unread.Load(): // crypto/tls would misreport errUnread as a forged record
		err = errUnread
	}
	return n, err
}

// CloseWrite sends close_notify from a goroutine, which exits at the latest when the connection is closed.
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

// Close closes the connection promptly. It sends close_notify only if the peer is reading.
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
		// close_notify would not fit in the socket buffer, and crypto/tls would block.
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
	_ = c.under.Conn.Close() // crypto/tls skips this if it is called concurrently
	c.finishing.Wait()
	return err
}

// underTLS is the transport that crypto/tls reads from and writes to.
type underTLS struct {
	net.Conn
	ended    atomic.Bool // EOF was read, with or without close_notify
	broken   atomic.Bool
	unread   atomic.Bool
	writing  atomic.Int32 // number of writes in progress
	mayBlock atomic.Bool  // writing close_notify may block
	held     ciphertext
	sealed   bool // a sealer handles the writes
	raw      syscall.RawConn

	// Only the reading goroutine uses these fields; see tlsConn.readInto.
	nonblocking  bool
	bufferedOnly bool // reads return EAGAIN without a system call
	fd           int
	got          int // bytes read from the socket during this readInto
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
	kept, err := u.held.keep(b, control && u.raw == nil) // without non-blocking writes, a control record is sent with the next message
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

// SetWriteDeadline ignores the 5 s deadline that crypto/tls sets for close_notify once mayBlock is set.
func (u *underTLS) SetWriteDeadline(t time.Time) error {
	if u.mayBlock.Load() {
		return nil
	}
	return u.Conn.SetWriteDeadline(t)
}

func Underlying(conn net.Conn) net.Conn {
	if c, ok := conn.(*tlsConn); ok {
		return c.under.Conn
	}
	return conn
}
