package replica

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func newPipeStream(t *testing.T) (s *stream, peer net.Conn) {
	conn, peer := net.Pipe()
	t.Cleanup(func() { _ = peer.Close() })
	return &stream{Conn: conn, healthy: t.Context(), reset: func() { _ = conn.Close() }}, peer
}

func TestIncomingStreamMayPauseOnlyBetweenRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, peer := newPipeStream(t)
		readAfter := func(pause time.Duration) error {
			defer time.AfterFunc(pause, func() { _, _ = peer.Write([]byte{1}) }).Stop()
			_, err := s.Read(make([]byte, 1))
			return err
		}
		go io.Copy(io.Discard, peer)
		must(t, readAfter(time.Hour))
		must(t, readAfter(4*time.Second))
		_, err := s.Write([]byte("reply"))
		must(t, err)
		must(t, readAfter(time.Hour))
		if err := readAfter(6 * time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("after a pause within a request, got %v, want a timeout", err)
		}
		if _, err := s.Write([]byte("reply")); err == nil {
			t.Error("got an open connection after the timeout, want it reset")
		}
	})
}

func TestWriteDeadlineIsExtendedOnlyByProgress(t *testing.T) {
	const chunk, chunks = 64 << 10, 4
	for name, c := range map[string]struct {
		deadline, pause time.Duration
		want            int
	}{
		"steady progress":  {5 * time.Second, 4 * time.Second, chunks * chunk},
		"a late start":     {time.Second, 2 * time.Second, 0},
		"a stall":          {7 * time.Second, 6 * time.Second, chunk},
		"a later deadline": {time.Minute, 6 * time.Second, chunks * chunk},
		"no deadline":      {0, time.Minute, chunks * chunk},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, peer := newPipeStream(t)
			if c.deadline > 0 {
				must(t, s.SetDeadline(time.Now().Add(c.deadline)))
			}
			for i := range time.Duration(chunks) {
				defer time.AfterFunc((i+1)*c.pause, func() { _, _ = io.CopyN(io.Discard, peer, chunk) }).Stop()
			}
			if got, err := s.Write(make([]byte, chunks*chunk)); got != c.want || (err == nil) != (got == chunks*chunk) {
				t.Errorf("%s: got %d bytes and %v, want %d bytes", name, got, err, c.want)
			}
		})
	}
}
