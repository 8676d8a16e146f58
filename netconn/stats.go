package netconn

// Stats holds the connection statistics of a [Network].
type Stats struct {
	Listeners int
	Outgoing  int // dialed connections that are open, or closed but still delivering data
	Incoming  int // incoming connections that are open or still delivering data, including those waiting for Accept

	Dialed     uint64 // dials that succeeded
	Relayed    uint64 // successful dials that used a relay
	DialFailed uint64
	PassedOver uint64 // group members that refused or were too slow, in dials that another member accepted

	Accepted uint64
	Refused  Refused

	Lost      uint64 // connections closed because the peer restarted, failed or became unreachable
	Revoked   uint64 // connections closed by a revocation, an expired certificate or a policy change
	Abandoned uint64 // closed connections abandoned before the peer had received all data
}

// Refused counts the incoming connections that were refused, by reason.
type Refused struct {
	NoListener uint64
	NotInGroup uint64
	Forbidden  uint64
	Busy       uint64 // includes those refused because of too many concurrent handshakes
	Closing    uint64
	Handshake  uint64 // not authenticated, malformed, or too slow
}

// Stats returns the counters.
func (n *Network) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.stats
	s.Listeners = len(n.listeners)
	s.Incoming = n.incoming.all
	s.Outgoing = len(n.conns) - n.incoming.all
	return s
}

func (n *Network) count(field *uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	*field++
}
