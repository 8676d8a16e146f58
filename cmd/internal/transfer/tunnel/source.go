package tunnel

import (
	"errors"
	"io"
	"os"
)

const smallRead = 512

// source reads from an End. Most connections are idle, so it blocks with a small buffer and takes a pooled one only
// while data is flowing.
type source struct {
	from  io.Reader
	poll  func([]byte) (int, error) // may be nil
	small [smallRead]byte
	taken []byte // the pooled buffer, or nil
}

func sourceOf(from End) *source {
	return &source{from: from, poll: from.poller()}
}

// next returns the next bytes, possibly none. They are valid until the next call.
func (s *source) next() ([]byte, error) {
	switch {
	case s.poll == nil:
		return s.nextUnpolled()
	case s.taken != nil:
		return s.fill(0)
	}
	n, err := s.from.Read(s.small[:])
	if n < smallRead || err != nil {
		return s.small[:n], err
	}
	s.taken = takeBuffer()
	return s.fill(copy(s.taken, s.small[:]))
}

// fill reads the available data into s.taken after its first n bytes, without blocking.
func (s *source) fill(n int) (_ []byte, err error) {
	for err == nil && n < len(s.taken) {
		var more int
		more, err = s.poll(s.taken[n:])
		n += more
	}
	if errors.Is(err, os.ErrDeadlineExceeded) { // no more data for now; if the End was interrupted, the next read fails too
		err = nil
	}
	if n == 0 {
		s.release()
	}
	return s.taken[:n], err
}

func (s *source) nextUnpolled() ([]byte, error) {
	b := s.taken
	if b == nil {
		b = s.small[:]
	}
	n, err := s.from.Read(b)
	switch {
	case n < smallRead:
		b = append(s.small[:0], b[:n]...)
		s.release()
	case s.taken == nil:
		s.taken = takeBuffer()
	}
	return b[:n], err
}

func (s *source) release() {
	if s.taken != nil {
		returnBuffer(s.taken)
		s.taken = nil
	}
}
