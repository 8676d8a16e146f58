package broadcast

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/wiring"
)

// queryAudience returns the nodes that a query addresses: the members of group, or all members if group is empty.
// Unlike the audience of a broadcast, it includes this node, and a group whose members are all down is not an error.
func (b *Broadcaster) queryAudience(ctx context.Context, group string) (live []string, unreached map[string]error, err error) {
	if group != "" {
		if err := valid.Group(group); err != nil {
			return nil, nil, err
		}
	}
	to, err := b.knownAudience(ctx, group)
	switch {
	case group == "" && err != nil, wiring.IsNotJoined(err):
		return nil, nil, err
	case b.node.IsObserver():
		b.fetchDown(ctx, to).addTo(&to)
	case group == "":
		to.live[b.self] = true
	}
	switch {
	case len(to.live) > 0 || countNodes(to.unreached) > 0:
		return slices.Sorted(maps.Keys(to.live)), to.unreached, nil
	case len(to.unreached) > 0 && !errors.Is(err, wiring.ErrPartialView):
		return nil, to.unreached, nil // the view is incomplete, so neither ErrAlone nor an empty group is certain
	case err == nil:
		return nil, nil, ErrAlone
	}
	return nil, nil, err
}

// knownAudience returns the other members of the cluster or of a group. If a group has no live member, it returns the
// unreached members along with the error.
func (b *Broadcaster) knownAudience(ctx context.Context, group string) (audience, error) {
	if err := b.node.CheckJoined(); err != nil {
		return audience{}, err
	}
	if group == "" {
		err := b.node.AwaitTracked(ctx, "")
		if err != nil && !errors.Is(err, wiring.ErrPartialView) {
			return audience{}, err
		}
		var to audience
		to.live, to.unreached = b.members()
		to.notePartial(err)
		return to, nil
	}
	to, err := b.audienceOf(ctx, group)
	if err != nil {
		to.unreached = b.notAmong(nil, group, b.node.Expected(group, RestartWindow))
		to.notePartial(err)
	}
	return to, err
}

// missed returns the unreached entries that make a broadcast fail: nodes that could not be looked up and, unless
// aliveOnly is set, nodes that have failed.
func (a *audience) missed(aliveOnly bool) map[string]error {
	missed := make(map[string]error)
	for name, err := range a.unreached {
		if notFetched(err) || errors.Is(err, wiring.ErrPartialView) || !aliveOnly && hasFailed(err) {
			missed[name] = err
		}
	}
	return missed
}

// hasFailed reports whether err, an entry of Receipt.Unreached, is for a node that did not leave gracefully.
func hasFailed(err error) bool {
	var down wiring.FailedNode
	return errors.As(err, &down) && down.NodeFailed()
}

func (a *audience) notePartial(err error) {
	if errors.Is(err, wiring.ErrPartialView) {
		a.addUnreached(cmp.Or(a.group, allNodes), &partialViewError{wiring.WhyPartial(err), err})
	}
}

// allNodes is the key in Receipt.Unreached for a partialViewError when no group was addressed.
const allNodes = "*"

// partialViewError is the entry of Receipt.Unreached for the nodes that could not be looked up.
type partialViewError struct {
	why   string
	cause error // may be nil
}

func (e *partialViewError) Error() string        { return wiring.ErrPartialView.Error() + ": " + e.why }
func (e *partialViewError) Unwrap() error        { return e.cause }
func (e *partialViewError) Is(target error) bool { return target == wiring.ErrPartialView }

// countNodes returns the number of entries that refer to a single node rather than a set of nodes.
func countNodes(errs map[string]error) (count int) {
	for name := range errs {
		if name != allNodes && !protocol.IsGroup(name) {
			count++
		}
	}
	return count
}
