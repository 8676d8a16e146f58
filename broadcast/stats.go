package broadcast

// Stats is a snapshot of a Broadcaster's statistics. Counters start at Open.
type Stats struct {
	// Best effort.
	GossipSent       uint64 // BestEffort calls that returned nil
	GossipRefused    uint64 // BestEffort calls that returned an error
	GossipReceived   uint64 // distinct messages from other nodes
	GossipDuplicates uint64 // duplicates of those messages
	GossipRelayed    uint64 // messages that this node carried for a leaf or an observer
	RelaysDropped    uint64 // such messages that it did not carry, because they were invalid
	CaughtUp         uint64 // subset of GossipReceived that this node fetched from a member
	Skipped          uint64 // not delivered: sent before Open was called

	// Reliable, sending.
	ReliableSent    uint64 // Reliable calls that sent the message
	ReliableRefused uint64 // Reliable calls that sent nothing
	MembersHandled  uint64 // sum of Receipt.Handled
	MembersWritten  uint64 // sum of Receipt.Written
	MembersFailed   uint64 // sum of Receipt.Failed

	// Reliable, receiving.
	ReliableReceived   uint64 // distinct messages from other nodes
	ReliableDuplicates uint64 // duplicates, which get the result of the first
	Busy               uint64 // rejected: the queue was full
	Expired            uint64 // rejected: the sender stopped waiting before the handler started

	// Receiving, both kinds.
	Handled       uint64 // handler calls, except for reliable messages whose topic has no listener
	HandlerErrors uint64 // calls that returned an error or panicked
	HandlerPanics uint64 // calls that panicked
	Dropped       uint64 // missed without the sender's knowledge: lost on the way, or the queue was full or closing; see Config.OnLagged
	Malformed     uint64 // unreadable or invalid messages
	Unproven      uint64 // messages whose signature does not match the sender's name; usually also counted in Malformed
	Old           uint64 // gossip rejected as too old, because of a possible replay or a slow clock; usually also counted in Malformed
	Forbidden     uint64 // rejected by this node's policy

	QueueMessages  int // messages currently waiting for the handler
	QueueBytes     int // size of their topics and bodies
	QueueWaiting   int // reliable messages waiting for space in the queue
	RecentMessages int // best-effort messages kept for nodes that lack them
	RecentBytes    int // their encoded size

	// Limits in effect.
	MaxMessage       int // bytes, body of Reliable
	MaxGossip        int // bytes, body of BestEffort
	Fanout           int // concurrent sends per Reliable call
	MaxQueueMessages int // limit of QueueMessages
	MaxQueueBytes    int // limit of QueueBytes
}

func (b *Broadcaster) count(counter *uint64, n int) {
	b.statsMu.Lock()
	defer b.statsMu.Unlock()
	*counter += uint64(n)
}

// Stats returns the current statistics. It can be called after Close.
func (b *Broadcaster) Stats() Stats {
	b.statsMu.Lock()
	s := b.stats
	b.statsMu.Unlock()
	s.MaxMessage, s.MaxGossip, s.Fanout = b.cfg.MaxMessage, b.cfg.MaxGossip, b.cfg.Fanout
	s.MaxQueueMessages, s.MaxQueueBytes = b.queue.maxItems, b.queue.maxBytes
	s.QueueMessages, s.QueueBytes, s.QueueWaiting = b.queue.load()
	s.RecentMessages, s.RecentBytes = b.ledger.load()
	return s
}
