package rekey

import (
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	// checkInterval is how often a node looks whether it may have missed a key, while there is a reason to.
	checkInterval = 2 * time.Second

	// aloneCheckInterval is how often it does while it is alone: one that comes back with an old key should not have the others
	// doubt it for long.
	aloneCheckInterval = 300 * time.Millisecond

	// maxCheckDelay is how long it does not ask the others again when they had nothing new, or did not answer several times.
	maxCheckDelay = time.Minute
)

// catchUpLoop catches up when this node may have been away while a key was replaced: packets come that it cannot read,
// or it has more than one key, and then others may not read its own. Close ends it.
func (k *Keys) catchUpLoop() {
	timer := time.NewTimer(aloneCheckInterval)
	defer timer.Stop()
	var (
		alone     = true
		unread    uint64                                                  // packets, when the others answered last
		notBefore time.Time                                               // until when they are not asked again
		backoff   = await.Backoff{Min: checkInterval, Max: maxCheckDelay} // after a question that nobody answers
	)
	for {
		select {
		case <-timer.C:
		case <-k.ctx.Done():
			return
		}
		every := checkInterval
		checked := time.Now()
		awaitChange := k.nextChange()
		switch now := k.dir.ForeignPackets(); {
		case k.hasCharter():
			every = maxCheckDelay
			awaitChange()
		case len(k.dir.Recipients(service)) == 0:
			alone, every = true, aloneCheckInterval
			awaitChange()
		case alone: // the others have just begun to send
			alone, every = false, aloneCheckInterval
			notBefore = time.Time{}
			backoff.Reset()
		case now == unread && !k.mayBeRotating():
			awaitChange()
		case time.Now().Before(notBefore):
		default:
			changes, err := k.catchUp()
			switch {
			case k.ctx.Err() != nil:
				return
			case err != nil: // they may have no mailbox yet, so once is nothing to speak of
				if backoff.Delay() > checkInterval {
					k.log.Warn("members do not respond to key requests, and may be using a different gossip key", "err", err)
				}
				notBefore = time.Now().Add(backoff.Next())
			default:
				unread = now
				backoff.Reset()
				if !changes { // strangers, perhaps, or a change that is under way
					notBefore = time.Now().Add(maxCheckDelay)
				}
			}
		}
		timer.Reset(every - time.Since(checked)%every)
	}
}

// nextChange returns a function that waits until the members or the keys have changed since this call, an unreadable
// packet has come, or Close is called. It does not wait if the Directory or the Ring cannot tell that.
func (k *Keys) nextChange() (wait func()) {
	if k.deps.members == nil || k.deps.keys == nil {
		return func() {}
	}
	keys, members := k.deps.keys.KeysChanged(), k.deps.members.GroupsChanged()
	return func() {
		select {
		case <-keys:
		case <-members:
		case <-k.ctx.Done():
		}
	}
}

// mayBeRotating reports whether a key may be about to be replaced.
func (k *Keys) mayBeRotating() bool {
	return len(k.ring.IDs()) > 1 || k.isWaiting()
}

// isWaiting reports whether this node would use another key if others did.
func (k *Keys) isWaiting() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.next != nil
}

// catchUp reports whether something has changed, or is about to.
func (k *Keys) catchUp() (bool, error) {
	changed, err := k.CatchUp(k.ctx)
	if changed {
		k.log.Info("adopted a gossip key that was changed while this node was offline", "key", k.ring.IDs()[0])
	}
	return changed || k.isWaiting(), err
}
