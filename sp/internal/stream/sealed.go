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

// TLS is written in two steps: crypto/tls seals records into memory without blocking, and one system
// call writes them. So a caller can write a lone message itself, as without TLS. For reading,
// crypto/tls gets a non-blocking socket, so a Reader can release its memory before it waits.

const (
	// maxRecord is how much one record of TLS holds.
	maxRecord = 16 << 10

	// maxSealed is how much is sealed before any of it is written: a large message with what
	// is in front of it. It fits into a body, sealed.
	maxSealed = ChunkSize + 1<<10

	// recordOverhead is by how much at most the record of a message is longer than that, when no
	// other came with it.
	recordOverhead = 32
)

// sealer is the writer's side of a TLS connection. One goroutine at a time uses it.
type sealer struct {
	conn    *tlsConn
	raw     syscall.RawConn // of the connection under it; nil: its Write, which waits
	records []record        // sealed and not wholly written
	wait    bool
	vector  [1][]byte
	err     error
	sink    func(uintptr) bool
}

// record is a TLS record of size plain bytes. end is its offset in the ciphertext.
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

// isIdle reports whether the kernel has accepted all.
func (s *sealer) isIdle() bool { return len(s.conn.under.held.unwritten()) == 0 }

// seal makes records of v, whose memory is not used after it. They have to be flushed before
// the next ones are made.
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

// flush writes the sealed records; without wait, as far as the kernel accepts them now. It returns the
// plain bytes of the wholly written records, since the peer can read no others.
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
	u.broken.Store(err != nil)       // a write that goes on after its deadline mends it
	taken, done := u.held.written, 0 // only this goroutine advances it
	for ; done < len(s.records) && s.records[done].end <= taken; done++ {
		n += s.records[done].size
	}
	s.records = slices.Delete(s.records, 0, done)
	return n, err
}

// writePlain writes all by way of the connection under it.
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

// write is the callback of RawConn.Write. It returns false to wait for the socket.
func (s *sealer) write(fd uintptr) bool {
	h := &s.conn.under.held
	for {
		s.vector[0] = h.unwritten()
		if len(s.vector[0]) == 0 || s.wait && !s.conn.permit.IsValid() { // the process may have slept in the wait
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

// readInto is nonblock.Read by way of TLS: it returns what one system call brought, as far
// as that is whole records; EAGAIN when nothing is.
func (c *tlsConn) readInto(fd int, b []byte) (n int, err error) {
	if err, c.pendingErr = c.pendingErr, nil; err != nil {
		return 0, err
	}
	u := c.under
	u.fd, u.now, u.got = fd, true, 0
	n, err = c.Read(b)
	u.dry = true
	for n < len(b) && err == nil && u.got > n+recordOverhead {
		var k int
		k, err = c.Read(b[n:])
		n += k
	}
	u.now, u.dry = false, false
	if n > 0 {
		if !nonblock.WouldBlock(err) {
			c.pendingErr = err // crypto/tls does not repeat every error
		}
		err = nil
	}
	return n, err
}

// readNow has EAGAIN for crypto/tls, which takes that for a pause.
func (u *underTLS) readNow(b []byte) (int, error) {
	if u.dry {
		return 0, syscall.EAGAIN
	}
	n, err := nonblock.Read(u.fd, b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	u.got += n
	return n, err
}

// errUnread is the end of a connection whose peer wants an answer, and reads none.
var errUnread = errors.New("the peer requests key updates but does not read")

// writeControl writes the control records of crypto/tls, such as KeyUpdate replies. crypto/tls holds
// its write lock meanwhile, so a record that does not fit ends the connection.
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
	b       []byte // in body, unless that is too small
	at      int    // so much of b was taken
	written uint64 // so much ever
}

func (h *ciphertext) set(open bool) {
	h.mu.Lock()
	h.isOpen = open
	h.mu.Unlock()
}

// keep queues b if a sealer is at work, if earlier bytes wait, or always.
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
		return true, errUnread // it could ask for ever
	}
	h.b = append(h.b, b...)
	return true, nil
}

// end is where it ends, counted from the connection's beginning.
func (h *ciphertext) end() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.written + uint64(len(h.b)-h.at)
}

// unwritten returns the bytes to write next.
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
