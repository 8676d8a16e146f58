package broadcast

import "time"

// Stats is a snapshot of a Broadcaster. Counters start at Open.
type Stats struct {
	// Best effort.
	GossipSent       uint64 // BestEffort calls that returned nil
	GossipRefused    uint64 // BestEffort calls that returned an error
	GossipReceived   uint64 // messages of others, each counted once
	GossipDuplicates uint64 // further copies of those messages
	GossipRelayed    uint64 // messages relayed
	RelaysDropped    uint64 // messages not relayed: the gossip queue rejected them
	CaughtUp         uint64 // part of GossipReceived: arrived by push/pull
	Skipped          uint64 // not delivered: sent before this node joined or Open was called

	// Reliable, sending.
	ReliableSent    uint64 // Reliable calls that sent
	ReliableRefused uint64 // Reliable calls that sent nothing
	MembersHandled  uint64 // sum of Receipt.Handled
	MembersWritten  uint64 // sum of Receipt.Written
	MembersFailed   uint64 // sum of Receipt.Failed

	// Reliable, receiving.
	ReliableReceived   uint64 // messages of others, each counted once
	ReliableDuplicates uint64 // copies, answered like the first
	Busy               uint64 // rejected: the queue was full
	Expired            uint64 // rejected: the sender stopped waiting before the handler began

	// Both, receiving.
	Handled       uint64 // handler calls
	HandlerErrors uint64 // calls that returned an error or panicked
	HandlerPanics uint64 // calls that panicked
	Dropped       uint64 // lost without an answer: queue full, closing, no handler, or overtaken after its sender's restart
	Malformed     uint64 // unreadable or invalid messages
	Unproven      uint64 // part of Malformed: the signature does not prove the sender's name
	Old           uint64 // part of Malformed: signed gossip that is replayed, or from a slow clock
	Forbidden     uint64 // rejected by this node's policy

	QueueMessages  int // waiting for the handler now
	QueueBytes     int // their topics and bodies
	QueueWaiting   int // reliable messages waiting for room in the queue
	RecentMessages int // offered to others in push/pull
	RecentBytes    int // their encoded size

	// Limits in force.
	MaxMessage       int // bytes, body of Reliable
	MaxGossip        int // bytes, body of BestEffort
	Fanout           int // sends at once of one Reliable call
	MaxQueueMessages int // limit of QueueMessages
	MaxQueueBytes    int // limit of QueueBytes
}

// count adds n to a counter in b.stats.
func (b *Broadcaster) count(counter *uint64, n int) {
	b.statsMu.Lock()
	defer b.statsMu.Unlock()
	*counter += uint64(n)
}

// Stats returns a snapshot. It also works after Close.
func (b *Broadcaster) Stats() Stats {
	b.statsMu.Lock()
	s := b.stats
	b.statsMu.Unlock()
	s.MaxMessage, s.MaxGossip, s.Fanout = b.cfg.MaxMessage, b.cfg.MaxGossip, b.cfg.Fanout
	s.MaxQueueMessages, s.MaxQueueBytes = b.queue.maxItems, b.queue.maxBytes
	s.QueueMessages, s.QueueBytes, s.QueueWaiting = b.queue.load()
	b.mu.Lock()
	b.recent.prune(time.Now())
	s.RecentMessages, s.RecentBytes = len(b.recent.msgs), b.recent.bytes
	b.mu.Unlock()
	return s
}
