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

// Conn makes the reads and writes of a socket with this package's calls. One goroutine at a time may read, and one write.
type Conn struct {
	net.Conn

	noWait      bool // during a call of a Poller
	raw         syscall.RawConn
	read, write ioArgs

	// The system reports a reset to one call only. If that is a write, reads see what looks like an orderly end.
	writing sync.Mutex // held during the system calls of a write, which do not wait
	broken  error      // what a write was told
}

// ioArgs has the arguments and results of a callback, so that none is allocated.
type ioArgs struct {
	try func(fd uintptr) (done bool)
	b   []byte
	n   int
	err error
}

// Wrap returns nil if conn is no socket of the system, or the system lacks the calls.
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

// Poller returns a Read of above that fails with os.ErrDeadlineExceeded where it would wait for c.
// above is c, or its only reader. The result is nil if c is.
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
		return false
	}
	if w.err != nil && w.err != syscall.EPIPE { // that follows an orderly end, or an error that was reported
		c.broken = w.err
	}
	return true
}

// result ends a call. waitErr is that of a deadline, or of a closed socket.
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
