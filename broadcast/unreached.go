package broadcast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxDown     = 1024 // maximum number of lines in a reply
	downQueries = 3    // number of members that an observer asks
	downTimeout = 10 * time.Second

	// leftMark precedes, in a further line of a reply, the name of a node that is down because it left gracefully.
	leftMark = "left "
)

func (b *Broadcaster) members() (live map[string]bool, unreached map[string]error) {
	unreached = b.node.Expected("", RestartWindow)
	live = b.node.Recipients(unicast.ServiceRep)
	return live, b.notAmong(live, "", unreached)
}

// notAmong removes the live members from unreached. It returns nil if none is left.
func (b *Broadcaster) notAmong(live map[string]bool, group string, unreached map[string]error) map[string]error {
	expectedNow := sync.OnceValue(func() map[string]error { return b.node.Expected(group, RestartWindow) })
	for name, err := range unreached {
		if _, ok := live[name]; ok {
			delete(unreached, name)
		} else if err == nil { // the node was expected to be alive, but is no longer among the recipients
			unreached[name] = cmp.Or(expectedNow()[name], fmt.Errorf("%s has just left", name))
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
	if wiring.IsNotJoined(err) {
		return []byte(allNodes), nil
	}
	unreached := to.unreached
	maps.DeleteFunc(unreached, func(_ string, err error) bool { return notFetched(err) }) // the observer looks up unfetched nodes itself
	if err != nil && len(unreached) == 0 {
		return nil, err
	}
	names := slices.Sorted(maps.Keys(unreached))
	lines := slices.Clone(names)
	for _, name := range names {
		if codec.ValidName(name) == nil && !hasFailed(unreached[name]) {
			lines = append(lines, leftMark+name)
		}
	}
	return []byte(strings.Join(lines[:min(len(lines), maxDown)], "\n")), nil
}

type downList struct {
	member string // the member that answered or, if err is set, one that did not
	lines  []string
	err    error
}

// fetchDown asks a few members concurrently which nodes of an audience are down, and returns the first answer. It
// never asks a leaf, whose own list may be incomplete. An observer needs this, because it has usually just joined, and
// gossip does not inform it of members that went down earlier.
func (b *Broadcaster) fetchDown(ctx context.Context, to audience) (list downList) {
	if b.mail == nil {
		return list
	}
	plan := fanout.Plan{Parallel: downQueries, Timeout: downTimeout}
	for _, candidates := range []map[string]bool{to.live, b.node.Recipients(unicast.ServiceRep)} {
		for node, hasMessenger := range candidates {
			if hasMessenger && len(plan.Nodes) < downQueries && !b.node.IsLeaf(node) && !slices.Contains(plan.Nodes, node) {
				plan.Nodes = append(plan.Nodes, node)
			}
		}
	}
	ask := func(ctx context.Context, member string) ([]byte, error) {
		return b.mail.RequestReserved(ctx, member, protocol.TopicBroadcastDown, []byte(to.group))
	}
	for r := range fanout.Run(ctx, plan, ask) {
		switch {
		case r.Err == nil:
			return downList{member: r.Node, lines: strings.SplitN(string(r.Value), "\n", maxDown)}
		case b.mail.IsDeclined(r.Err):
			// The member does not receive broadcasts, or knows no node in the group.
		default:
			list = downList{member: r.Node, err: r.Err}
		}
	}
	return list
}

func (l downList) addTo(a *audience) {
	if slices.Contains(l.lines, allNodes) {
		l.err = errors.New("it has not joined its cluster")
	}
	if target := cmp.Or(a.group, allNodes); l.err != nil && a.unreached[target] == nil {
		// Do not wrap the cause, because callers could mistake it for the outcome of the broadcast itself.
		a.addUnreached(target, &partialViewError{why: fmt.Sprintf("%s did not report which nodes are down (%v)", l.member, l.err)})
	}
	for _, name := range l.lines {
		if _, isLive := a.live[name]; isLive || a.unreached[name] != nil || codec.ValidName(name) != nil {
			continue
		}
		a.addUnreached(name, &listedDownError{member: l.member, hasLeft: slices.Contains(l.lines, leftMark+name)})
	}
}

// listedDownError is the entry of Receipt.Unreached for a node that member reports as down.
type listedDownError struct {
	member  string
	hasLeft bool
}

func (e *listedDownError) Error() string    { return e.member + " " + ErrListedDown.Error() }
func (e *listedDownError) Unwrap() error    { return ErrListedDown }
func (e *listedDownError) NodeFailed() bool { return !e.hasLeft }

func (a *audience) addUnreached(name string, err error) {
	if a.unreached == nil {
		a.unreached = make(map[string]error)
	}
	a.unreached[name] = err
}
