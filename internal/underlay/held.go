package underlay

// A request of an *sp.RequestConn is held if it waits for its reply, and the peer's kernel has not acknowledged all
// of it. Package sp sets these variables.
var (
	// HeldRequests counts such requests.
	HeldRequests func(conn any) int

	// ReleaseRequests fails them with sp.ErrConnectionLost, since they may still arrive. Other requests go on.
	ReleaseRequests func(conn any)
)
