package wiring

import (
	"context"
	"time"
)

// RecipientChecker lets a reliable broadcast find out which of its recipients are shutting down gracefully.
// *unicast.Messenger implements it as an internal API.
type RecipientChecker interface {
	// Mailbox returns the current instance of node. ok reports whether that instance has a mailbox, or withdrew it at
	// most withdrawnWithin ago.
	Mailbox(ctx context.Context, node string, withdrawnWithin time.Duration) (instance uint64, ok bool)

	// IsLeaving reports whether a send failed with err because the instance is shutting down or has left, and whether
	// the instance may have handled the message nevertheless.
	IsLeaving(ctx context.Context, node string, instance uint64, err error) (leaving, mayBeHandled bool)

	// IsDeclined reports whether a request failed with err because the node has no handler for it, or because its
	// handler returned an error.
	IsDeclined(err error) bool
}

// Shedder lets a reliable broadcast be shed like a call. *unicast.Messenger implements it as an internal API.
type Shedder interface {
	// Timeout returns the timeout of a call without a deadline.
	Timeout() time.Duration

	// NoteIfShed counts and logs a call to a node if err means that it was shed.
	NoteIfShed(to, topic string, err error)

	// NotSent returns the error of a send to node with the outcome NotDelivered.
	NotSent(node string, cause error) error
}

// InstanceWatcher is the internal API of a *cluster.Node on which a RecipientChecker relies.
type InstanceWatcher interface {
	// AwaitServices waits for a background fetch of node's services, unless that fetch is overdue. The result is the
	// time at which the node entered its current status in the member list.
	AwaitServices(ctx context.Context, node string) (since time.Time)

	// HasLeft reports whether an instance has left gracefully. With wait, if the instance is still listed as alive,
	// it waits a few gossip intervals for its leave message. An instance that was replaced while it is shutting down
	// then also counts as having left.
	HasLeft(ctx context.Context, node string, instance uint64, wait bool) bool
}
