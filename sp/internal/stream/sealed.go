package stream

import (
	"errors"
	"io"
	"os"
	"slices"
	"sync"
	"syscall"

	"github.com/parley-mesh/parley/internal/net/nonblock"
)

// TLS data is written in two steps: crypto/tls encrypts (seals) records into memory without blocking, and a single
// system call then writes them. A sending goroutine can therefore write directly, as it does without TLS. For reading,
// crypto/tls gets a non-blocking socket, so that a Reader can release its buffers before it waits.

const (
	maxRecord = 16 << 10

	// maxSealed is the most data that is encrypted before any of it is written: enough for a large message and its
	// headers. The result fits in a pooled buffer.
	maxSealed = ChunkSize + 1<<10

	// recordOverhead is the maximum amount by which a single TLS record is longer than its plaintext.
	recordOverhead = 32
)

// A sealer is the writing side of a TLS connection. Only one goroutine at a time may use it.
type sealer struct {
	conn    *tlsConn
	raw     syscall.RawConn // the underlying connection; if nil, writes use the blocking net.Conn.Write
	records []record        // sealed but not completely written
	wait    bool
	vector  [1][]byte
	err     error
	sink    func(uintptr) bool
}

// A record is a TLS record with size bytes of plaintext. end is the offset of its end in the ciphertext.
type record struct {
	size int
	end  uint64
}

func newSealer(conn *tlsConn, raw syscall.RawConn) *sealer {
	s := &sealer{conn: conn, raw: raw}
	s.sink = s.write
	conn.under.sealed, conn.under.raw = true, raw
	return s
}

func (s *sealer) isIdle() bool { return len(s.conn.under.held.unwritten()) == 0 }

// unwritten returns the plaintext size of the records that are not completely written.
func (s *sealer) unwritten() (size int) {
	for _, r := range s.records {
		size += r.size
	}
	return size
}

// seal encrypts v into records, and does not retain v. The records must be flushed before seal is called again.
func (s *sealer) seal(v [][]byte) error {
	h := &s.conn.under.held
	h.set(true)
	defer h.set(false)
	for _, b := range v {
		for piece := range slices.Chunk(b, maxRecord) {
			if _, err := s.conn.Conn.Write(piece); err != nil {
				return err
			}
			s.records = append(s.records, record{len(piece), h.end()})
		}
	}
	return nil
}

// flush writes the sealed records. Unless wait is set, it writes only what the kernel accepts immediately. It returns
// the plaintext size of the completely written records, because the peer cannot read a partial one.
func (s *sealer) flush(wait bool) (n int, err error) {
	u := s.conn.under
	s.wait = wait
	u.writing.Add(1)
	if s.raw == nil {
		err = s.writePlain()
	} else if err = s.raw.Write(s.sink); err == nil {
		err = s.err
	}
	u.writing.Add(-1)
	u.broken.Store(err != nil)       // cleared if a later write succeeds after a timeout
	taken, done := u.held.written, 0 // no lock is needed, because only this goroutine changes written
	for ; done < len(s.records) && s.records[done].end <= taken; done++ {
		n += s.records[done].size
	}
	s.records = slices.Delete(s.records, 0, done)
	return n, err
}

func (s *sealer) writePlain() error {
	u := s.conn.under
	for b := u.held.unwritten(); len(b) > 0; b = u.held.unwritten() {
		n, err := u.Conn.Write(b)
		u.held.advance(n)
		if err != nil {
			return err
		}
	}
	return nil
}

// write is the callback for RawConn.Write. It returns false to wait until the socket is writable.
func (s *sealer) write(fd uintptr) bool {
	h := &s.conn.under.held
	for {
		s.vector[0] = h.unwritten()
		// The permit (see Hold) can expire while waiting, for example during a system suspend.
		if len(s.vector[0]) == 0 || s.wait && !s.conn.permit.IsValid() {
			return true
		}
		n, err := nonblock.WriteVector(int(fd), s.vector[:])
		h.advance(n)
		if nonblock.WouldBlock(err) {
			return !s.wait
		}
		if err != nil {
			s.err = os.NewSyscallError("write", err)
			return true
		}
	}
}

// readInto is like nonblock.Read, through TLS. It returns the plaintext of the complete records that one system call
// delivered, or EAGAIN if there are none.
func (c *tlsConn) readInto(fd int, b []byte) (n int, err error) {
	if err, c.pendingErr = c.pendingErr, nil; err != nil {
		return 0, err
	}
	u := c.under
	u.fd, u.nonblocking, u.got = fd, true, 0
	n, err = c.Read(b)
	u.bufferedOnly = true
	for n < len(b) && err == nil && u.got > n+recordOverhead {
		var k int
		k, err = c.Read(b[n:])
		n += k
	}
	u.nonblocking, u.bufferedOnly = false, false
	if n > 0 {
		if !nonblock.WouldBlock(err) {
			c.pendingErr = err // crypto/tls does not return every error a second time
		}
		err = nil
	}
	return n, err
}

// readNow reads from the socket without blocking. It returns EAGAIN if there is no data, which crypto/tls treats as
// temporary.
func (u *underTLS) readNow(b []byte) (int, error) {
	if u.bufferedOnly {
		return 0, syscall.EAGAIN
	}
	n, err := nonblock.Read(u.fd, b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	u.got += n
	return n, err
}

// errUnread closes a connection whose peer requests control records but does not read them.
var errUnread = errors.New("the peer requests key updates but does not read")

// writeControl writes a control record of crypto/tls, such as a KeyUpdate reply. It must not block, because
// crypto/tls holds its write lock, so a record that does not fit closes the connection.
func (u *underTLS) writeControl(b []byte) (n int, err error) {
	failed := u.raw.Write(func(fd uintptr) bool {
		n, err = nonblock.WriteVector(int(fd), [][]byte{b})
		return true
	})
	switch {
	case failed != nil:
		return 0, failed
	case nonblock.WouldBlock(err) || err == nil && n < len(b):
		return n, errUnread
	}
	return n, err
}

// ciphertext holds the sealed bytes that the kernel has not accepted yet. Control records queue behind
// them.
type ciphertext struct {
	mu      sync.Mutex
	isOpen  bool
	body    *body
	b       []byte // the data; backed by the pooled buffer unless it has outgrown it
	at      int    // bytes of b that have been written
	written uint64 // total bytes written
}

func (h *ciphertext) set(open bool) {
	h.mu.Lock()
	h.isOpen = open
	h.mu.Unlock()
}

// keep queues b if seal is running, if earlier data is still queued, or if always is set. If it returns false, the
// caller must write b.
func (h *ciphertext) keep(b []byte, always bool) (kept bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.body == nil {
		if !h.isOpen && !always {
			return false, nil
		}
		h.body = getBody(maxSealed)
		h.b = h.body.b[:0]
	}
	if !h.isOpen && len(h.b)+len(b) > cap(h.body.b) {
		return true, errUnread // bounds the control records that a peer can request
	}
	h.b = append(h.b, b...)
	return true, nil
}

// end returns the offset of the end of the queued data, counted from the start of the connection.
func (h *ciphertext) end() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.written + uint64(len(h.b)-h.at)
}

func (h *ciphertext) unwritten() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.b[h.at:]
}

func (h *ciphertext) advance(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.written += uint64(n)
	if h.at += n; h.at == len(h.b) && h.body != nil {
		putBody(h.body)
		h.body, h.b, h.at = nil, nil, 0
	}
}
