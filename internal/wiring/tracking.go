package wiring

import (
	"errors"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/text/display"
)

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
