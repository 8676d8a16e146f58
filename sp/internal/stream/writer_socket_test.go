package stream

import (
	"errors"
	"net"
	"testing"
	"time"
)

// undercountingConn fails its writes without a byte count once isBroken is set, as a socket does on Windows.
type undercountingConn struct {
	net.Conn
	isBroken bool
}

func (c *undercountingConn) Write(b []byte) (int, error) {
	if c.isBroken {
		return 0, errors.New("connection reset")
	}
	return c.Conn.Write(b)
}

func TestFailedWriteMayHaveSentItsMessages(t *testing.T) {
	for _, isSecured := range []bool{false, true} {
		for _, undercounts := range []bool{false, true} {
			here, there := loopback(t)
			socket := &undercountingConn{Conn: here}
			var conn net.Conn = socket
			if isSecured {
				conn, _ = tlsOver(t, socket, there)
			}
			socket.isBroken = true
			w := NewWriter(conn, nil, 1<<20, 0, new(Counters), func(error) {})
			w.undercounts = undercounts
			// The large message does not fit in the first write.
			first, _ := w.Send(t.Context(), time.Time{}, Deferred, []byte("first"))
			last, _ := w.OfferAt(Deferred, nil, make([]byte, 4*maxSealed))
			w.Flush()
			w.Wait()
			if w.IsWritten(first) != undercounts || w.IsWritten(last) {
				t.Errorf("TLS %v, undercounts %v: the messages may be written: %v, %v", isSecured, undercounts, w.IsWritten(first), w.IsWritten(last))
			}
			want := 2
			if undercounts {
				want = 1
			}
			if got := len(w.Unsent()); got != want {
				t.Errorf("TLS %v, undercounts %v: got %d unsent messages, want %d", isSecured, undercounts, got, want)
			}
		}
	}
}
