package unicast

import "errors"

// StreamStats are the counters and the current state of a Messenger's streams.
type StreamStats struct {
	Open    int // outgoing and incoming, including those that still announce their end
	Waiting int // bytes received and not yet read
	Queued  int // bytes sent and not yet acknowledged

	Opened    uint64 // by this node
	NotOpened uint64 // calls of Stream that failed
	Accepted  uint64 // opened by peers
	Refused   uint64 // rejected: no handler, a limit, or shutting down

	// How they ended.
	Finished uint64 // both directions ended normally
	Lost     uint64 // ErrStreamLost
	TimedOut uint64 // ErrStreamTimeout
	Reset    uint64 // aborted by either side, or the handler failed
	Damaged  uint64 // ErrStreamDamaged

	MessagesSent     uint64 // each piece of a Writer counts as one
	BytesSent        uint64 // of bodies
	MessagesReceived uint64 // by Recv
	BytesReceived    uint64 // of bodies

	FramesSent     uint64 // including retries
	FramesResent   uint64 // retries
	FramesReceived uint64 // including the three below
	FramesAgain    uint64 // duplicates
	FramesUnknown  uint64 // for unknown streams
	FramesRefused  uint64 // malformed
}

// endedBy returns the counter for a Stream that ends with cause.
func (n *StreamStats) endedBy(cause error) *uint64 {
	switch {
	case cause == errStreamOver:
		return &n.Finished
	case errors.Is(cause, ErrStreamLost):
		return &n.Lost
	case errors.Is(cause, ErrStreamTimeout):
		return &n.TimedOut
	case errors.Is(cause, ErrStreamDamaged):
		return &n.Damaged
	}
	return &n.Reset
}

func (x *streams) count(change func(*StreamStats)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	change(&x.counts)
}

func (x *streams) stats() (s StreamStats) {
	x.count(func(n *StreamStats) { s = *n })
	s.MessagesSent, s.BytesSent = x.messagesSent.Load(), x.bytesSent.Load()
	s.MessagesReceived, s.BytesReceived = x.messagesReceived.Load(), x.bytesReceived.Load()
	s.FramesSent, s.FramesResent, s.FramesReceived = x.framesSent.Load(), x.framesResent.Load(), x.framesReceived.Load()
	for _, stream := range x.all() {
		stream.mu.Lock()
		s.Open++
		s.Waiting += stream.in.Waiting() + len(stream.in.Part)
		s.Queued += stream.out.Kept
		stream.mu.Unlock()
	}
	return s
}
