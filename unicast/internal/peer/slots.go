package peer

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// nearby is the round trip below which Config.InFlight fills any link.
const nearby = 2 * time.Millisecond

// newSlots returns the slots of each class at one endpoint.
func (p *Pool) newSlots() *[Classes]slots.Pool {
	pools := new([Classes]slots.Pool)
	for class := range pools {
		pools[class].Config = slots.Config{Calls: p.InFlight, Bytes: p.SP.QueueBytes, Elastic: p.FitWindow}
	}
	return pools
}

// FarRoundTrip implements slots.Path.
func (l *Link) FarRoundTrip() time.Duration {
	roundTrip := l.Progress().MinRoundTrip
	// An older receiver stops reading at Config.InFlight, which would hold up the other classes.
	if roundTrip < nearby || l.protocolSoon() < protocol.LevelLinks {
		return 0
	}
	return roundTrip
}

// HasSpare implements slots.Path. A peer that has not named its protocol is asked before the dial.
func (l *Link) HasSpare() bool {
	level := l.protocol.Load()
	return level == protocol.LevelUnknown || level >= protocol.LevelLinks
}

// HasExtra implements slots.Path.
func (l *Link) HasExtra() bool { return l.protocolSoon() >= protocol.LevelExtraCalls }

// slotNeed describes a call to its slots. Only the user's calls wait for handlers by topic.
func (l *Link) slotNeed(class Class, topic string, size int, deadline time.Time) slots.Need {
	if class != User {
		return slots.Need{Path: l, Size: size, Deadline: deadline}
	}
	return slots.Need{Path: l, Topic: topic, Size: size, Deadline: deadline, Bulk: l.WantsBulk(class, topic, size)}
}

// NeedsSlot reports whether a job that its member limits must take a slot too. Such jobs may run for hours, and
// would keep the jobs of idle groups from the peer. So they take only half of the slots, and then go without,
// unless the user has set Config.InFlight or the peer's release stops reading at that limit.
func (l *Link) NeedsSlot(ctx context.Context) bool {
	if !l.pool.FitWindow || 2*l.slots[Jobs].Taken() < l.pool.InFlight {
		return true
	}
	level, _ := l.Protocol(ctx)
	return level < protocol.LevelLinks
}

// TakeSlot waits until one more call may be in flight to the peer. The slot's Release must follow.
// It fails with sp.ErrConnectionLost if l was retired meanwhile, and with ErrBusy when ctx is done or the call is shed.
func (l *Link) TakeSlot(ctx context.Context, class Class, topic string, size int, deadline time.Time) (slots.Slot, error) {
	slot, err := l.slots[class].Take(ctx, l.slotNeed(class, topic, size, deadline), l.retired)
	switch {
	case err != nil:
		return slot, l.NoSlot(class, err)
	case !slot.IsHeld() || l.users.IsClosed():
		// The link was retired during the wait. The call retries on the next one.
		slot.Release()
		return slot, sp.ErrConnectionLost
	}
	return slot, nil
}

// NoSlot returns the error of a call that stopped waiting for a slot because of cause.
func (l *Link) NoSlot(class Class, cause error) error {
	return TooManyCalls(l.slots[class].Taken(), cause)
}

// RequestSlot is TakeSlot for a call without a goroutine; see slots.Pool.Request.
func (l *Link) RequestSlot(w *slots.Waiter, class Class, topic string, size int, deadline time.Time, ready interface{ Ready() }) bool {
	return l.slots[class].Request(w, l.slotNeed(class, topic, size, deadline), ready)
}
