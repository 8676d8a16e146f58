package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Mailbox returns the current instance of node. ok reports whether that instance has a mailbox, or withdrew it at
// most withdrawnWithin ago.
func (a messengerAPI) Mailbox(ctx context.Context, node string, withdrawnWithin time.Duration) (instance uint64, ok bool) {
	m := a.Messenger
	ep, err := m.dir.Lookup(node, ServiceRep)
	var listed time.Time
	if err != nil {
		// If a node has a large certificate, its endpoints do not fit in the gossip metadata and arrive later.
		listed = m.dir.AwaitServices(ctx, node)
		ep, err = m.dir.Lookup(node, ServiceRep)
	}
	if err == nil {
		return ep.Instance, true
	}
	withdrawn, _ := m.pool.GoneSince(node, err)
	return instanceOf(err), time.Since(withdrawn) <= withdrawnWithin && !withdrawn.Before(listed)
}

// IsLeaving reports whether a send failed with err because the instance is shutting down or has left, and whether
// the instance may have handled the message nevertheless.
func (a messengerAPI) IsLeaving(ctx context.Context, node string, instance uint64, err error) (leaving, mayBeHandled bool) {
	m := a.Messenger
	if errors.As(err, new(*RemoteError)) {
		return false, true
	}
	failure, isCall := errors.AsType[*Error](err)
	mayBeHandled = isCall && failure.Outcome != NotDelivered || !isCall && instanceOf(err) == 0
	if errors.Is(err, ErrClosing) || m.hasWithdrawn(node, instance) {
		return true, mayBeHandled
	}
	// These errors do not distinguish a crash from a graceful leave, and can arrive before the leave announcement.
	isUnclear := errors.Is(err, peer.ErrReplaced) || errors.Is(err, ErrWrongNode) || isCall && failure.Op == "ping"
	hasLeft := m.dir.HasLeft(ctx, node, instance, isUnclear)
	return hasLeft || m.hasWithdrawn(node, instance), mayBeHandled
}

// IsDeclined reports whether a request failed with err because the node has no handler for it, or because its
// handler returned an error.
func (messengerAPI) IsDeclined(err error) bool {
	return errors.Is(err, ErrNoListener) || errors.As(err, new(*RemoteError)) && !errors.Is(err, context.DeadlineExceeded)
}

// NotSent returns the error of a send to node with the outcome NotDelivered.
func (messengerAPI) NotSent(node string, cause error) error {
	return &Error{Op: "send", Node: node, Outcome: NotDelivered, Err: cause}
}

// Timeout returns the timeout of a call without a deadline.
func (a messengerAPI) Timeout() time.Duration { return a.cfg.Timeout }

func (m *Messenger) hasWithdrawn(node string, instance uint64) bool {
	_, err := m.dir.Lookup(node, ServiceRep)
	if instance == 0 || instanceOf(err) != instance || peer.NodeFailed(err) || errors.Is(err, await.ErrNotFetched) {
		return false
	}
	_, wasListed := m.pool.GoneSince(node, err)
	return wasListed
}

func instanceOf(err error) uint64 {
	if lookup, ok := errors.AsType[*cluster.LookupError](err); ok {
		return lookup.Instance
	}
	return 0
}
