package underlay

import "context"

// A request of an *sp.RequestConn is held if it waits for its reply, and the peer's kernel has not acknowledged all
// of it. Package sp sets these variables.
var (
	// DoHeartbeat is the connection's Do for an *sp.Exchange that only tests the connection.
	DoHeartbeat func(ctx context.Context, conn, exchange any) error

	// HoldsRequests reports whether a request other than a heartbeat is held.
	HoldsRequests func(conn any) bool

	// ReleaseRequests fails all held requests, heartbeats too, with sp.ErrConnectionLost, since they may still arrive.
	// Other requests go on.
	ReleaseRequests func(conn any)
)

// Retransmissions counts TCP's unanswered retransmissions in a row on an *sp.RequestConn. Package sp sets it.
var Retransmissions func(conn any) int

// RetransmittingConn is a stream of a Network that can tell that count.
type RetransmittingConn interface {
	Retransmissions() int
}
