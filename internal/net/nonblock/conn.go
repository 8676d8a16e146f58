package nonblock

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Conn is a net.Conn that reads and writes with this package's system calls. It allows one concurrent reader and one
// concurrent writer.
type Conn struct {
	net.Conn

	noWait      bool // set during a call to a Poller
	isTrying    bool // set during a call to TryWrite
	raw         syscall.RawConn
	read, write ioArgs

	// The kernel reports a connection reset to only one call. If that call is a write, later reads see what looks
	// like a clean EOF, so the write's error is saved for them.
	writing sync.Mutex // held during a write's system calls, which never block
	broken  error      // the error that a write received
}

// ioArgs holds the arguments and results of a RawConn callback, so that no closure is allocated per call.
type ioArgs struct {
	try func(fd uintptr) (done bool)
	b   []byte
	n   int
	err error
}

// Wrap returns a Conn for conn, or nil if conn is not an operating system socket or the platform is unsupported.
func Wrap(conn net.Conn) *Conn {
	var socket syscall.Conn
	switch conn := conn.(type) {
	case *net.TCPConn:
		socket = conn
	case *net.UnixConn:
		socket = conn
	case *underlay.Spliced:
		return Wrap(conn.Conn)
	}
	if socket == nil || !Supported {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}
	c := &Conn{Conn: conn, raw: raw}
	c.read.try, c.write.try = c.tryRead, c.tryWrite
	return c
}

// Local prepares a connection between two processes of one machine for high throughput. It returns the quickest way to
// read and write conn, and the result of Wrap.
func Local(conn net.Conn) (io.ReadWriter, *Conn) {
	if unix, ok := conn.(*net.UnixConn); ok {
		_ = unix.SetWriteBuffer(1 << 20) // only an optimization
	}
	if c := Wrap(conn); c != nil {
		return c, c
	}
	return conn, nil
}

func (c *Conn) Read(b []byte) (int, error) {
	c.read.b = b
	n, err := c.read.result("read", c.raw.Read(c.read.try))
	if n == 0 && err == nil && len(b) > 0 {
		return 0, c.eofError()
	}
	return n, err
}

func (c *Conn) eofError() error {
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.broken != nil {
		return os.NewSyscallError("read", c.broken)
	}
	return io.EOF
}

// Poller returns a non-blocking read function for above, which must be c or the only reader of c, such as a TLS
// connection. The function fails with os.ErrDeadlineExceeded instead of waiting for data. Poller returns nil if c is
// nil.
func (c *Conn) Poller(above io.Reader) func([]byte) (int, error) {
	if c == nil {
		return nil
	}
	return func(b []byte) (int, error) {
		c.noWait = true
		defer func() { c.noWait = false }()
		return above.Read(b)
	}
}

func (c *Conn) tryRead(fd uintptr) (done bool) {
	r := &c.read
	r.n, r.err = Read(int(fd), r.b)
	return c.noWait || !WouldBlock(r.err)
}

func (c *Conn) Write(b []byte) (int, error) {
	c.write.b = b
	return c.write.result("write", c.raw.Write(c.write.try))
}

// TryWrite writes as much of b as it can without blocking, and nothing if c is nil. It ignores errors, which a blocking
// write reports again.
func (c *Conn) TryWrite(b []byte) int {
	if c == nil {
		return 0
	}
	c.isTrying = true
	n, _ := c.Write(b)
	c.isTrying = false
	return n
}

func (c *Conn) tryWrite(fd uintptr) (done bool) {
	c.writing.Lock()
	defer c.writing.Unlock()
	w := &c.write
	for w.err = nil; w.err == nil && w.n < len(w.b); {
		var n int
		n, w.err = Write(int(fd), w.b[w.n:])
		w.n += n
	}
	if WouldBlock(w.err) {
		return c.isTrying
	}
	if w.err != nil && w.err != syscall.EPIPE { // EPIPE follows a clean close, or an error that was already reported
		c.broken = w.err
	}
	return true
}

// result returns the outcome of a call and resets c. waitErr reports an expired deadline or a closed socket.
func (c *ioArgs) result(op string, waitErr error) (int, error) {
	n, err := c.n, c.err
	c.b, c.n, c.err = nil, 0, nil
	switch {
	case waitErr != nil:
		if failed, ok := errors.AsType[*net.OpError](waitErr); ok {
			failed.Op = op
		}
		return n, waitErr
	case WouldBlock(err):
		return n, os.ErrDeadlineExceeded
	}
	return n, os.NewSyscallError(op, err)
}
