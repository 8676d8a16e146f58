package tcp

import (
	"bytes"
	"errors"
	"net"
	"time"
)

// ErrOverloaded is a dialer's error after the listener has called ReportOverload. The report is not authenticated.
var ErrOverloaded = errors.New("the node is overloaded with new connections; retry later, or spread the senders over more nodes")

// overloadAlert is the TLS alert user_canceled at the warning level, which RFC 8446 defines for a handshake that is
// abandoned for a reason other than a protocol failure. crypto/tls skips it, so a dialer that does not look for it sees
// only a closed connection. A fatal alert would count as a rejected certificate, and would not be retried.
var overloadAlert = []byte{OverloadKind, 3, 3, 0, 2, 1, 90}

// OverloadKind is the first byte that ReportOverload writes: the type of a TLS alert record.
const OverloadKind = 21

// ReportOverload tells a TLS dialer why its connection is about to be closed, without the cost of a handshake. Nothing
// must have been written to conn, so the write does not block.
func ReportOverload(conn net.Conn) {
	_, _ = conn.Write(overloadAlert) // the caller closes conn either way
}

// OverloadDetector wraps a dialed connection, and detects the alert that ReportOverload writes.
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
	// maxBacklogWait is how long a connection may wait for Accept. It leaves most of a dialer's two seconds for the handshake.
	maxBacklogWait = 500 * time.Millisecond

	// toleratedLate is how many consecutive connections may have waited longer, as they do after a pause of the process.
	toleratedLate = 32
)

// Backlog detects a standing queue in front of a listener. The kernel queues thousands of connections, oldest first. A
// listener that falls behind would therefore run every handshake after its dialer has given up, and complete none.
// Rejecting the late connections is cheap enough to empty the queue. This needs Linux.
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
