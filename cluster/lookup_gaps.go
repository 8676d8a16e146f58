package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file decides whether a lookup that finds nothing may say so, or must report that this node cannot know.

type unansweredError struct{ noHome bool }

func (unansweredError) Error() string          { return "no home has answered the lookup yet" }
func (unansweredError) Unwrap() error          { return ErrNotFetched }
func (e unansweredError) Is(target error) bool { return e.noHome && target == wiring.ErrPartialView }
func (unansweredError) AwaitsHome()            {}

// gapLocked returns nil if the table has every node that matches target, so that an empty result can be trusted.
// Otherwise, it returns an error, with NoHome set if no answer is expected soon. isAnswered reports whether the homes
// have answered target's selector.
func (l *lookups) gapLocked(target string, isAnswered bool) *LookupError {
	notJoined := l.contacts.checkJoinedLocked()
	switch {
	case !isAnswered && l.demand.ExpectsHomeLocked():
		// The leaf has just started or is changing homes, so the reader should wait for the next home.
	case notJoined != nil:
		return &LookupError{Node: target, NoHome: true, Refusal: l.refusalIfAloneLocked(), Err: notJoined}
	case l.conns.IsHomelessLocked() || l.contacts.isFormerLeafLocked():
		// Fail even if a home answered earlier, because that answer omits the nodes that have joined since.
		return &LookupError{Node: target, NoHome: true, Refusal: l.refusalIfAloneLocked(), Err: unansweredError{noHome: true}}
	case isAnswered && l.settings.Observer && !l.roster.IsLeaf():
		return l.observerGapLocked(target)
	case isAnswered && (!l.roster.IsLeaf() || l.conns.HasListLocked()):
		return nil
	}
	return &LookupError{Node: target, Err: unansweredError{}}
}

// observerGapLocked returns an error if an observer that is not a leaf may be missing nodes that match target, even
// though the homes have answered.
func (l *lookups) observerGapLocked(target string) *LookupError {
	name := target
	if target == "*" || protocol.IsGroup(target) {
		name = ""
	}
	var why wiring.ObserverGap
	switch {
	case l.presence.MissesLeavesLocked(name):
		why = wiring.ErrHomesUnreachable
	case name != "" && l.contacts.catchUpFailed.Load() && !l.contacts.caughtUp.Load() && !l.presence.WatchesAnyLocked():
		why = wiring.ErrDownUnknown
	default:
		return nil
	}
	return &LookupError{Node: target, NoHome: true, Refusal: l.refusalIfAloneLocked(), Err: fmt.Errorf("%w%.0w", why, unansweredError{noHome: true})}
}

// gap is like gapLocked, but takes the arguments of Node.FetchServices and registers their selector.
func (l *lookups) gap(target, service string) *LookupError {
	isAnswered := l.need(target, service)
	l.roster.RLock()
	defer l.roster.RUnlock()
	if isAnswered && l.roster.FindOrRevokedLocked(target) != nil {
		return nil
	}
	return l.gapLocked(cmp.Or(target, "*"), isAnswered)
}

// selectorOf returns the selector for the arguments of Node.FetchServices. It returns false for an invalid node name,
// and for the unicast services, which nearly every node offers. Watchers of those services see only the nodes that are
// tracked for other reasons.
func selectorOf(target, service string) (wire.Selector, bool) {
	switch {
	case protocol.IsGroup(target) && groupService(target) == "":
		return wire.Selector{Kind: wire.SelectTag, Text: strings.TrimPrefix(target, "@")}, true
	case protocol.IsGroup(target):
		return wire.Selector{Kind: wire.SelectService, Text: groupService(target)}, true
	case target != "":
		return wire.LeafNamed(target), codec.ValidName(target) == nil
	case service != "":
		return wire.Selector{Kind: wire.SelectService, Text: service}, service != underlay.ServiceCalls && service != underlay.ServicePushes
	}
	return wire.EveryLeaf, true
}

// need is like Demand.NeedLocked, but takes the arguments of Node.FetchServices.
func (l *lookups) need(target, service string) (known bool) {
	s, ok := selectorOf(target, service)
	if !ok || !l.settings.LeavesOnDemand {
		return true
	}
	l.roster.RLock()
	defer l.roster.RUnlock()
	if s.Kind == wire.SelectName {
		return l.demand.NeedNameLocked(target)
	}
	return l.demand.NeedLocked(s)
}

// await waits until the table has all leaves that match the arguments of Node.FetchServices. It fails if this leaf has
// no home; see gapLocked.
func (l *lookups) await(ctx context.Context, target, service string) error {
	for {
		changed := l.roster.NextChange()
		missing := l.gap(target, service)
		if missing == nil {
			return nil
		}
		if missing.NoHome {
			return missing
		}
		select {
		case <-changed:
		case <-time.After(l.presence.Grace() / 4): // poll, because no event marks the end of the grace period
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", missing, context.Cause(ctx))
		case <-l.done:
			return l.closedError("lookup " + missing.Node)
		}
	}
}

// Track keeps the leaves of target in the member list until release is called. It does not wait for them to appear.
func (a nodeAPI) Track(target string) (release func()) {
	if s, ok := selectorOf(target, ""); ok {
		return a.demand.Hold(s)
	}
	return func() {}
}

// AwaitTracked waits until the leaves of target are in the member list. If the wait is interrupted, the error is a
// HomeLookup. A leaf without a home does not wait, and its error matches ErrPartialView.
//
// In a cluster without homes, an observer does not know the members that were down before it joined. On such an
// observer, AwaitTracked fetches them if target is "*" or an unlisted name, and returns ErrPartialView if no member
// answers.
func (a nodeAPI) AwaitTracked(ctx context.Context, target string) error {
	err := a.lookups.await(ctx, target, "")
	if err != nil && !errors.Is(err, wiring.ErrDownUnknown) {
		return err
	}
	if !a.joiner.catchUpOnDemand(ctx, target) {
		return fmt.Errorf("%w: %w", wiring.ErrPartialView, wiring.ErrDownUnknown)
	}
	return nil
}

// IsCutOff reports whether the node is a leaf without a home, whose lookups return ErrPartialView.
func (a nodeAPI) IsCutOff() bool {
	a.roster.RLock()
	defer a.roster.RUnlock()
	return a.conns.IsHomelessLocked() || a.contacts.isFormerLeafLocked()
}

// IsSelective reports whether the node currently omits leaves from its member list.
func (a nodeAPI) IsSelective() bool {
	a.roster.RLock()
	defer a.roster.RUnlock()
	return a.demand.IsActiveLocked()
}

// CountAtHome asks a home for the size of the whole cluster. It reports false if the node's own list is complete,
// or if it has no home to ask.
func (a nodeAPI) CountAtHome(ctx context.Context) (wiring.NodeCounts, bool) {
	return a.demand.Count(ctx)
}
