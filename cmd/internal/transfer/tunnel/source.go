package tunnel

import (
	"errors"
	"io"
	"os"
)

const smallRead = 512

// source reads an End. Most connections are idle, so it waits with a small buffer.
type source struct {
	from  io.Reader
	poll  func([]byte) (int, error) // may be nil
	small [smallRead]byte
	taken []byte // while bytes keep coming
}

func sourceOf(from End) *source {
	return &source{from: from, poll: from.poller()}
}

// next returns bytes that are valid until the next call. There may be none.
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

// fill adds what has arrived to the first n bytes of the taken buffer.
func (s *source) fill(n int) (_ []byte, err error) {
	for err == nil && n < len(s.taken) {
		var more int
		more, err = s.poll(s.taken[n:])
		n += more
	}
	if errors.Is(err, os.ErrDeadlineExceeded) { // an interrupt shows again when it waits
		err = nil
	}
	if n == 0 {
		s.release()
	}
	return s.taken[:n], err
}

// nextUnpolled expects more after each read that was not small.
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
