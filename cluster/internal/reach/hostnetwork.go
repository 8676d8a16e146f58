package reach

import (
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
)

// hostNetwork notifies the Monitor and the leaf when the host's links, addresses or routes change.
type hostNetwork struct {
	part.Env
	savePower bool
	changed   await.Notifier
	known     []string // the latest result of describe; only run uses it

	isWatched func() bool             // reports whether the OS sends change notifications; if not, the node must poll
	peers     func() []netip.AddrPort // the addresses whose routes matter to a leaf
	onChange  func()
}

func (h *hostNetwork) run(notifications <-chan struct{}) {
	for {
		select {
		case <-notifications:
			h.noteReport(h.describe())
		case <-h.Ctx.Done():
			return
		}
	}
}

// describe summarizes the parts of the host's network that a leaf depends on, so that noteReport can ignore irrelevant
// OS notifications. It returns nil, so that none is ignored, if the OS watch has stopped or this node is a member. On a
// member, a needless notification causes no traffic.
func (h *hostNetwork) describe() []string {
	if !h.Roster.IsLeaf() || !h.isWatched() {
		return nil
	}
	return seeds.DescribeNetwork(h.peers())
}

// noteReport forwards an OS notification unless the description is unchanged. The OS also reports renewed leases and
// irrelevant routes.
func (h *hostNetwork) noteReport(description []string) {
	if description != nil && slices.Equal(description, h.known) {
		return
	}
	h.known = description
	h.changed.Notify()
	h.onChange()
}

// polls returns a function that waits until the host's addresses should be polled again, and returns false if the
// node stops. With OS notifications, frequent polling lasts only a few seconds after each change.
func (h *hostNetwork) polls() func() bool {
	const settleTime = familyPoll + 2*time.Second // the margin covers the interface list's one-second cache
	changed := h.changed.Next()
	latest := time.Now()
	return func() bool {
		if h.isWatched() && time.Since(latest) > settleTime {
			select {
			case <-changed:
			case <-time.After(h.Clock.Until(watchedPoll)):
				return true
			case <-h.Ctx.Done():
			}
		}
		if next := h.changed.Next(); next != changed {
			changed = next
			latest = time.Now()
		}
		period := addressPoll
		if h.savePower && h.Roster.IsLeaf() && !h.isWatched() {
			period = savingPoll
		}
		return await.Sleep(h.Ctx, h.Clock.Until(period))
	}
}
