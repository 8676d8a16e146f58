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
	to, err := b.knownAudience(ctx, string(group))
	unreached := to.unreached
	maps.DeleteFunc(unreached, func(_ string, err error) bool { return notFetched(err) }) // the observer fetches for itself
	if err != nil && len(unreached) == 0 {
		return nil, err
	}
	names := slices.Sorted(maps.Keys(unreached))
	return []byte(strings.Join(names[:min(len(names), maxDown)], "\n")), nil
}

// isObserver reports whether this node must ask a member for the nodes that are down. An observer has usually just
// joined, and gossip does not tell it of members that went down before.
func (b *Broadcaster) isObserver() bool { return b.deps.roster != nil && b.deps.roster.IsObserver() }

// queryDown completes r.Unreached on an observer, by asking members that have just handled the broadcast.
func (b *Broadcaster) queryDown(ctx context.Context, r *Receipt, to audience) {
	if !b.isObserver() {
		return
	}
	for _, member := range r.Handled[:min(len(r.Handled), downQueries)] {
		if down, err := b.fetchDown(ctx, member, to.group); err == nil {
			to.addListedDown(member, down)
			r.Unreached = to.unreached
			return
		}
	}
}

// fetchDown returns the nodes of a group, or of the whole cluster, that member lists as down.
func (b *Broadcaster) fetchDown(ctx context.Context, member, group string) ([]string, error) {
	if b.deps.requester == nil {
		return nil, ErrNoSender
	}
	reply, err := b.deps.requester.RequestReserved(ctx, member, protocol.TopicBroadcastDown, []byte(group))
	if err != nil {
		b.log.Debug("cannot fetch the list of members that are down", "peer", member, "err", err)
		return nil, err
	}
	return strings.SplitN(string(reply), "\n", maxDown), nil
}

// addListedDown adds the nodes that member lists as down, unless they are in the audience already.
func (a *audience) addListedDown(member string, down []string) {
	for _, name := range down {
		if _, isLive := a.live[name]; isLive || a.unreached[name] != nil || codec.ValidName(name) != nil {
			continue
		}
		a.addUnreached(name, fmt.Errorf("%s %w", member, ErrListedDown))
	}
}

func (a *audience) addUnreached(name string, err error) {
	if a.unreached == nil {
		a.unreached = make(map[string]error)
	}
	a.unreached[name] = err
}
