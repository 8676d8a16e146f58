package broadcast

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	maxDown     = 1024 // maximum number of names in a reply
	downQueries = 3    // number of members that an observer asks
	downTimeout = 10 * time.Second
)

func (b *Broadcaster) members() (live map[string]bool, unreached map[string]error) {
	if b.deps.roster != nil {
		unreached = b.deps.roster.Expected("", RestartWindow)
	}
	live = b.gossip.Recipients(messengerService)
	return live, notAmong(live, unreached)
}

// notAmong removes the live members from unreached. It returns nil if none is left.
func notAmong(live map[string]bool, unreached map[string]error) map[string]error {
	for name, err := range unreached {
		if _, ok := live[name]; ok {
			delete(unreached, name)
		} else if err == nil { // the node was expected to be alive, but is no longer among the recipients
			unreached[name] = fmt.Errorf("%s has just left or failed", name)
		}
	}
	if len(unreached) == 0 {
		return nil
	}
	return unreached
}

// answerDown handles a request on protocol.TopicBroadcastDown, and returns the names of the nodes that are down. The
// request is a group, or empty for the whole cluster.
func (b *Broadcaster) answerDown(ctx context.Context, _ string, group []byte) ([]byte, error) {
	to, err := b.knownAudience(ctx, string(group))
	unreached := to.unreached
	maps.DeleteFunc(unreached, func(_ string, err error) bool { return notFetched(err) }) // the observer looks up unfetched nodes itself
	if err != nil && len(unreached) == 0 {
		return nil, err
	}
	names := slices.Sorted(maps.Keys(unreached))
	return []byte(strings.Join(names[:min(len(names), maxDown)], "\n")), nil
}

// isObserver reports whether this node is an observer, and so must ask a member which nodes are down. An observer has
// usually just joined, and gossip does not inform it of members that went down earlier.
func (b *Broadcaster) isObserver() bool {
	return b.deps.observing != nil && b.deps.observing.IsObserver()
}

type downList struct {
	member string // the member that answered or, if err is set, one that did not
	names  []string
	err    error
}

// fetchDown asks a few members concurrently which nodes of an audience are down, and returns the first answer. It
// never asks a leaf, whose own list may be incomplete.
func (b *Broadcaster) fetchDown(ctx context.Context, to audience) (list downList) {
	if b.deps.requester == nil {
		return list
	}
	plan := fanout.Plan{Parallel: downQueries, Timeout: downTimeout}
	for _, candidates := range []map[string]bool{to.live, b.gossip.Recipients(messengerService)} {
		for node, hasMessenger := range candidates {
			if hasMessenger && len(plan.Nodes) < downQueries && !b.deps.leaves.IsLeaf(node) && !slices.Contains(plan.Nodes, node) {
				plan.Nodes = append(plan.Nodes, node)
			}
		}
	}
	ask := func(ctx context.Context, member string) ([]byte, error) {
		return b.deps.requester.RequestReserved(ctx, member, protocol.TopicBroadcastDown, []byte(to.group))
	}
	for r := range fanout.Run(ctx, plan, ask) {
		switch {
		case r.Err == nil:
			return downList{member: r.Node, names: strings.SplitN(string(r.Value), "\n", maxDown)}
		case b.deps.recipients != nil && b.deps.recipients.IsDeclined(r.Err):
			// The member does not receive broadcasts, or knows no node in the group.
		default:
			list = downList{member: r.Node, err: r.Err}
		}
	}
	return list
}

func (l downList) addTo(a *audience) {
	if target := cmp.Or(a.group, allNodes); l.err != nil && a.unreached[target] == nil {
		// Do not wrap the cause, because callers could mistake it for the outcome of the broadcast itself.
		a.addUnreached(target, &partialViewError{why: fmt.Sprintf("%s did not report which nodes are down (%v)", l.member, l.err)})
	}
	for _, name := range l.names {
		if _, isLive := a.live[name]; isLive || a.unreached[name] != nil || codec.ValidName(name) != nil {
			continue
		}
		a.addUnreached(name, fmt.Errorf("%s %w", l.member, ErrListedDown))
	}
}

func (a *audience) addUnreached(name string, err error) {
	if a.unreached == nil {
		a.unreached = make(map[string]error)
	}
	a.unreached[name] = err
}
