package wiring

// DrainingError is the error of a Put while the outbox is being drained. The message was not stored.
type DrainingError struct {
	Node string
}

func (e *DrainingError) Error() string {
	return e.Node + " is draining its outbox in order to leave the cluster"
}

// OutboxContents is a consistent snapshot of what an outbox holds.
type OutboxContents struct {
	Waiting uint64 // includes running jobs
	Delayed uint64
	Dead    uint64
	Results uint64 // unread results

	// Disabled and Remedy are as in outbox.Stats. If they are set, the counts are unreliable.
	Disabled, Remedy string
}
