package underlay

// A request of an *sp.RequestConn is held if it waits for its reply, and the peer's kernel has not acknowledged all
// of it. Package sp sets these variables.
var (
	// HeldRequests counts such requests.
	HeldRequests func(conn any) int

	// ReleaseRequests fails them with sp.ErrConnectionLost, since they may still arrive. Other requests go on.
	ReleaseRequests func(conn any)
)

// Retransmissions counts TCP's unanswered retransmissions in a row on an *sp.RequestConn. Package sp sets it.
var Retransmissions func(conn any) int

// RetransmittingConn is a stream of a Network that can tell that count.
type RetransmittingConn interface {
	Retransmissions() int
}
