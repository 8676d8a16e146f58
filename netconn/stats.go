package netconn

// Stats counts the connections of a [Network].
type Stats struct {
	Listeners int
	Outgoing  int // open, or closed and still delivering
	Incoming  int // the same; it includes those that wait for Accept

	Dialed     uint64 // dials that succeeded
	Relayed    uint64 // those of them that go through a relay
	DialFailed uint64
	PassedOver uint64 // members of a group that refused or were too slow, in dials that another member took

	Accepted uint64
	Refused  Refused

	Lost      uint64 // ended because the peer had restarted, failed or vanished
	Revoked   uint64 // ended by a revocation, an expired certificate or a new policy
	Abandoned uint64 // closed, and given up before the peer had taken all bytes
}

// Refused counts the incoming connections that were refused, by reason.
type Refused struct {
	NoListener uint64
	NotInGroup uint64
	Forbidden  uint64
	Busy       uint64 // also for too many handshakes at once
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

// count adds one to a field of n.stats.
func (n *Network) count(field *uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	*field++
}
