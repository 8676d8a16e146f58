package simnet

// Traffic counts the bytes in datagrams and segments, without headers and retransmissions.
type Traffic struct {
	Sent, Received int
}

func (h *Host) Traffic() Traffic {
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	return h.traffic
}

func (s *Site) Traffic() Traffic {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	return s.traffic
}

func (h *Host) countSentLocked(k pair, bytes int) {
	h.n.counts.Bytes += bytes
	h.traffic.Sent += bytes
	if left, _ := k.uplinks(); left != nil {
		left.traffic.Sent += bytes
	}
}

func (h *Host) countReceivedLocked(k pair, bytes int) {
	h.traffic.Received += bytes
	if _, entered := k.uplinks(); entered != nil {
		entered.traffic.Received += bytes
	}
}
