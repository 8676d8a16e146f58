package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

var (
	_ wiring.RecipientChecker = messengerAPI{}
	_ wiring.Shedder          = messengerAPI{}
)

func (a messengerAPI) Mailbox(ctx context.Context, node string, withdrawnWithin time.Duration) (instance uint64, ok bool) {
	m := a.m
	ep, err := m.dir.Lookup(node, ServiceRep)
	var listed time.Time
	if err != nil && m.deps.instances != nil {
		// If a node has a large certificate, its endpoints do not fit in the gossip metadata and arrive later.
		listed = m.deps.instances.AwaitServices(ctx, node)
		ep, err = m.dir.Lookup(node, ServiceRep)
	}
	if err == nil {
		return ep.Instance, true
	}
	withdrawn, _ := m.pool.GoneSince(node, err)
	return instanceOf(err), time.Since(withdrawn) <= withdrawnWithin && !withdrawn.Before(listed)
}

func (a messengerAPI) IsLeaving(ctx context.Context, node string, instance uint64, err error) (leaving, mayBeHandled bool) {
	m := a.m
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
	hasLeft := m.deps.instances != nil && m.deps.instances.HasLeft(ctx, node, instance, isUnclear)
	return hasLeft || m.hasWithdrawn(node, instance), mayBeHandled
}

func (messengerAPI) IsDeclined(err error) bool {
	return errors.Is(err, ErrNoListener) || errors.As(err, new(*RemoteError)) && !errors.Is(err, context.DeadlineExceeded)
}

func (messengerAPI) NotSent(node string, cause error) error {
	return &Error{Op: "send", Node: node, Outcome: NotDelivered, Err: cause}
}

func (a messengerAPI) Timeout() time.Duration { return a.m.cfg.Timeout }

func (m *Messenger) hasWithdrawn(node string, instance uint64) bool {
	_, err := m.dir.Lookup(node, ServiceRep)
	if instance == 0 || instanceOf(err) != instance || peer.NodeFailed(err) || errors.Is(err, await.ErrNotFetched) {
		return false
	}
	_, wasListed := m.pool.GoneSince(node, err)
	return wasListed
}

func instanceOf(err error) uint64 {
	if about := wiring.NodeInstance(nil); errors.As(err, &about) {
		return about.NodeInstance()
	}
	return 0
}
