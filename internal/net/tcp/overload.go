package tcp

import (
	"bytes"
	"errors"
	"net"
	"time"
)

// ErrOverloaded is a dialer's error after the listener has called ReportOverload. The report is not authenticated.
var ErrOverloaded = errors.New("the node is overloaded with new connections; retry later, or spread the senders over more nodes")

// overloadAlert is the TLS warning alert user_canceled (RFC 8446). It must not be a fatal alert, which a dialer would
// take for a rejected certificate and not retry. crypto/tls ignores the warning, so a dialer without an
// OverloadDetector sees only a closed connection.
var overloadAlert = []byte{OverloadKind, 3, 3, 0, 2, 1, 90}

// OverloadKind is the first byte that ReportOverload writes: the type of a TLS alert record.
const OverloadKind = 21

// ReportOverload tells a TLS dialer why its connection is about to be closed, without the cost of a handshake. It must
// be the first write to conn, so that it cannot block.
func ReportOverload(conn net.Conn) {
	_, _ = conn.Write(overloadAlert) // the caller closes conn either way
}

type OverloadDetector struct {
	net.Conn
	first []byte
}

func (d *OverloadDetector) Read(b []byte) (int, error) {
	n, err := d.Conn.Read(b)
	d.first = append(d.first, b[:min(n, len(overloadAlert)-len(d.first))]...)
	return n, err
}

func (d *OverloadDetector) IsOverloaded() bool { return bytes.Equal(d.first, overloadAlert) }

const (
	// maxBacklogWait is how long a connection may wait for Accept. It leaves most of a dialer's two-second timeout for
	// the handshake.
	maxBacklogWait = 500 * time.Millisecond

	// toleratedLate is how many consecutive connections may exceed maxBacklogWait, as happens after the process was
	// paused.
	toleratedLate = 32
)

// Backlog detects that a listener has fallen behind its accept queue. The kernel queues thousands of connections,
// oldest first, so such a listener would start every handshake after the dialer has given up. Rejecting the late
// connections is cheap enough to empty the queue. Backlog works only on Linux.
type Backlog struct{ late int }

// IsOverdue reports whether a connection that was just accepted should be rejected. Call it for every connection, in order.
func (b *Backlog) IsOverdue(conn net.Conn) bool {
	if sinceData(conn) <= maxBacklogWait {
		b.late = 0
		return false
	}
	b.late++
	return b.late > toleratedLate
}
