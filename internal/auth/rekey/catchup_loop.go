package rekey

import (
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
)

const (
	checkInterval = 2 * time.Second

	// aloneCheckInterval applies while the node has no peers, so that a node that returns with an old key catches up
	// quickly.
	aloneCheckInterval = 300 * time.Millisecond

	// maxCheckDelay is how long a node waits before asking again after the others had nothing new, or repeatedly
	// failed to respond.
	maxCheckDelay = time.Minute
)

// catchUpLoop calls CatchUp whenever this node may have missed a rotation, until Close. The signs of a missed rotation
// are packets that the node cannot decrypt, and more than one key in its ring.
func (k *Keys) catchUpLoop() {
	timer := time.NewTimer(aloneCheckInterval)
	defer timer.Stop()
	var (
		alone     = true
		unread    uint64 // count of undecryptable packets at the last successful query
		notBefore time.Time
		backoff   = await.Backoff{Min: checkInterval, Max: maxCheckDelay} // applies after a query that no node answered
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
		case alone: // the first peers have just appeared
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
			// Peers may not have started their Messengers yet, so the first failure is not logged.
			case err != nil:
				if backoff.Delay() > checkInterval {
					k.log.Warn("members do not respond to key requests, and may be using a different gossip key", "err", err)
				}
				notBefore = time.Now().Add(backoff.Next())
			default:
				unread = now
				backoff.Reset()
				if !changes { // the packets may be from another cluster, or a rotation may be in progress
					notBefore = time.Now().Add(maxCheckDelay)
				}
			}
		}
		timer.Reset(every - time.Since(checked)%every)
	}
}

// nextChange returns a function that blocks until the members or the keys have changed since this call, an
// undecryptable packet has arrived, or Close is called.
func (k *Keys) nextChange() (wait func()) {
	keys, members := friend.Of(k.ring).KeysChanged(), k.dir.GroupsChanged()
	return func() {
		select {
		case <-keys:
		case <-members:
		case <-k.ctx.Done():
		}
	}
}

func (k *Keys) mayBeRotating() bool {
	return len(k.ring.IDs()) > 1 || k.isWaiting()
}

// isWaiting reports whether this node would adopt another key if others did.
func (k *Keys) isWaiting() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.next != nil
}

func (k *Keys) catchUp() (bool, error) {
	changed, err := k.CatchUp(k.ctx)
	if changed {
		k.log.Info("adopted a gossip key that was changed while this node was offline", "key", k.ring.IDs()[0])
	}
	return changed || k.isWaiting(), err
}
