package wiring

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/text/display"
)

// LeafTracker is the internal API of a *cluster.Node for Config.LeavesOnDemand. A target is the name of a node, a
// group, or empty for all nodes.
type LeafTracker interface {
	// Track keeps the leaves of target in the member list until release is called. It does not wait for them to appear.
	Track(target string) (release func())

	// AwaitTracked waits until the leaves of target are in the member list. If the wait is interrupted, the error is a
	// HomeLookup. A leaf without a home does not wait, and its error matches ErrPartialView.
	//
	// In a cluster without homes, an observer does not know the members that were down before it joined. On such an
	// observer, AwaitTracked fetches them if target is "*" or an unlisted name, and returns ErrPartialView if no member
	// answers.
	AwaitTracked(ctx context.Context, target string) error

	// IsCutOff reports whether the node is a leaf without a home, whose lookups return ErrPartialView.
	IsCutOff() bool

	// CheckJoined returns a *NotJoinedError if the node has seeds or remembers members, and has reached no other node
	// since it started.
	CheckJoined() error

	// IsSelective reports whether the node currently omits leaves from its member list.
	IsSelective() bool

	// CountAtHome asks a home for the size of the whole cluster. It reports false if the node's own list is complete,
	// or if it has no home to ask.
	CountAtHome(ctx context.Context) (_ NodeCounts, ok bool)
}

// FleetSizer is the internal API of a *cluster.Node that lets a leaf pace its retries according to the size of its
// fleet.
type FleetSizer interface {
	// RedialWindow returns the period over which leaves should spread their dials when all of them need to connect. It
	// is zero on a member, in a small fleet, and without a home.
	RedialWindow() time.Duration

	// CheckUplink reports whether this node is a leaf with a home that answers its heartbeats in time. On a
	// power-saving leaf, it also triggers a heartbeat, so that the next result is up to date.
	CheckUplink() bool
}

// IsLeafOfLargeFleet reports whether a node shares its homes with so many leaves that they must spread their connections.
func IsLeafOfLargeFleet(node FleetSizer) bool { return node.RedialWindow() > 0 }

// ErrPartialView is wrapped in the error of a lookup that could not ask the cluster. The nodes that were found are
// valid, but others may exist. Such an error never matches the errors for an unknown node or an empty group.
var ErrPartialView = errors.New("other nodes may exist, but could not be looked up")

// ObserverGap is the cause of an observer's ErrPartialView.
type ObserverGap string

const (
	ErrHomesUnreachable ObserverGap = "this node cannot reach the homes of some leaves"
	ErrDownUnknown      ObserverGap = "no member reported which nodes are down"
)

func (g ObserverGap) Error() string { return string(g) }

// NotJoinedError is the ErrPartialView of a node that has yet to reach its cluster. It also matches
// cluster.ErrNotFetched.
type NotJoinedError struct {
	Awaits   Awaited
	Expected []string // the seeds or members that have not responded
	Member   string   // set for AwaitsOnlyMember
	IsNew    bool     // no earlier run of the node has saved any members
}

// Awaited is what a node that has not joined is waiting for.
type Awaited int

const (
	AwaitsSeeds           Awaited = iota
	AwaitsInvitationSeeds         // the node cannot run without them
	AwaitsRemembered              // the node has no seeds, but remembers members
	AwaitsOnlyMember              // the node is an observer, and its only member has not confirmed that it has joined
)

// Reason describes the state without a remedy.
func (e *NotJoinedError) Reason() string {
	switch expected := display.Some(e.Expected); e.Awaits {
	case AwaitsRemembered:
		return "none of the members that it remembers has responded (" + expected + ")"
	case AwaitsOnlyMember:
		return "it has reached only " + e.Member + ", which has not confirmed that it has joined"
	default:
		return "none of its seeds has responded (" + expected + ")"
	}
}

func (e *NotJoinedError) Error() string {
	remedy := "start one of them"
	switch e.Awaits {
	case AwaitsSeeds:
		remedy += ", or omit the seeds to run alone"
	case AwaitsRemembered:
		remedy += ", or call Forget to run alone"
	case AwaitsOnlyMember:
		remedy = "check the seeds of " + e.Member + ", or join through another member"
	}
	return "this node has not joined its cluster: " + e.Reason() + "; " + remedy
}

func (e *NotJoinedError) Is(target error) bool {
	return target == ErrPartialView || target == await.ErrNotFetched
}

func IsNotJoined(err error) bool {
	_, ok := errors.AsType[*NotJoinedError](err)
	return ok
}

func WhyPartial(err error) string {
	if notJoined, ok := errors.AsType[*NotJoinedError](err); ok {
		return "this node has not joined its cluster: " + notJoined.Reason()
	}
	if gap, ok := errors.AsType[ObserverGap](err); ok {
		return string(gap)
	}
	return "this node is a leaf that cannot reach any home"
}

type NodeCounts struct{ Alive, Left, Failed int }

// HomeLookup is the error of a lookup that is waiting for a home's answer, rather than for a node's services.
type HomeLookup interface {
	error
	AwaitsHome()
}

func (standalone) Track(string) func()                            { return func() {} }
func (standalone) AwaitTracked(context.Context, string) error     { return nil }
func (standalone) IsCutOff() bool                                 { return false }
func (standalone) CheckJoined() error                             { return nil }
func (standalone) IsSelective() bool                              { return false }
func (standalone) CountAtHome(context.Context) (NodeCounts, bool) { return NodeCounts{}, false }
func (standalone) RedialWindow() time.Duration                    { return 0 }
func (standalone) CheckUplink() bool                              { return false }
