package broadcast

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	maxDown     = 1024 // names in a reply
	downQueries = 3    // members that an observer tries
)

// members returns the recipients, and the expected members that are not among them.
func (b *Broadcaster) members() (live map[string]bool, unreached map[string]error) {
	if b.deps.roster != nil {
		unreached = b.deps.roster.Expected("", RestartWindow)
	}
	live = b.gossip.Recipients(mailboxService)
	return live, notAmong(live, unreached)
}

// notAmong removes the live members from unreached. It returns nil if none is left.
func notAmong(live map[string]bool, unreached map[string]error) map[string]error {
	for name, err := range unreached {
		if _, ok := live[name]; ok {
			delete(unreached, name)
		} else if err == nil { // alive in the first list only
			unreached[name] = fmt.Errorf("%s has just left or failed", name)
		}
	}
	if len(unreached) == 0 {
		return nil
	}
	return unreached
}

// answerDown answers a request on protocol.TopicBroadcastDown. Its body is a group, or empty for the whole cluster.
func (b *Broadcaster) answerDown(ctx context.Context, _ string, group []byte) ([]byte, error) {
	_, unreached := b.members()
	if len(group) > 0 {
		to, err := b.audienceOf(ctx, string(group))
		if err != nil {
			return nil, err
		}
		unreached = to.unreached
		maps.DeleteFunc(unreached, func(_ string, err error) bool { return notFetched(err) }) // the observer fetches for itself
	}
	names := slices.Sorted(maps.Keys(unreached))
	return []byte(strings.Join(names[:min(len(names), maxDown)], "\n")), nil
}

// queryDown completes r.Unreached on an observer. An observer has usually just joined, and
// gossip does not tell it of members that went down before.
func (b *Broadcaster) queryDown(ctx context.Context, r *Receipt, to audience) {
	if b.deps.roster == nil || !b.deps.roster.IsObserver() || b.deps.requester == nil {
		return
	}
	for _, member := range r.Handled[:min(len(r.Handled), downQueries)] {
		reply, err := b.deps.requester.RequestReserved(ctx, member, protocol.TopicBroadcastDown, []byte(to.group))
		if err != nil {
			b.log.Debug("cannot fetch the list of members that are down", "peer", member, "err", err)
			continue
		}
		for _, name := range strings.SplitN(string(reply), "\n", maxDown) {
			if _, sent := to.live[name]; sent || r.Unreached[name] != nil || codec.ValidName(name) != nil {
				continue
			}
			if r.Unreached == nil {
				r.Unreached = make(map[string]error)
			}
			r.Unreached[name] = fmt.Errorf("%s %w", member, ErrListedDown)
		}
		return
	}
}
