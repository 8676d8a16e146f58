package wiring

import (
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

func NodeOf(directory any) Node {
	if n, ok := friend.As[Node](directory); ok {
		return n
	}
	return standalone{}
}

// RouterOf returns the Router of a directory, or nil if services are reached only at their own ports.
func RouterOf(directory any) underlay.Router {
	if d, ok := Extension[Routed](directory); ok {
		return d.Router()
	}
	return nil
}

func BindingOf(directory any) underlay.Binding {
	return resolve[Bound](directory, standalone{}).Binding()
}

func LeafCheckerOf(directory any) LeafChecker { return resolve[LeafChecker](directory, standalone{}) }

func LeafTrackerOf(directory any) LeafTracker {
	if t, ok := friend.As[LeafTracker](directory); ok {
		return t
	}
	return standalone{}
}

func FleetSizerOf(directory any) FleetSizer {
	if s, ok := friend.As[FleetSizer](directory); ok {
		return s
	}
	return standalone{}
}

func ServiceFetcherOf(directory any) ServiceFetcher {
	return resolve[ServiceFetcher](directory, standalone{})
}

func OverdueListerOf(directory any) OverdueLister {
	return resolve[OverdueLister](directory, standalone{})
}

func VersionCheckerOf(directory any) VersionChecker {
	return resolve[VersionChecker](directory, standalone{})
}

func ResultRecorderOf(mailbox any) ResultRecorder {
	return resolve[ResultRecorder](mailbox, standalone{})
}

// GenerationOf returns the counter of a Versioned directory, or nil if its lookups must not be cached.
func GenerationOf(directory any) *atomic.Uint64 {
	if d, ok := Extension[Versioned](directory); ok {
		return d.Generation(directory)
	}
	return nil
}

// Extension returns the implementation of the optional interface I that v has, in its own methods or in its internal
// API.
func Extension[I any](v any) (I, bool) {
	if implementation, ok := v.(I); ok {
		return implementation, true
	}
	return friend.As[I](v)
}

func resolve[I any](v any, fallback I) I {
	if implementation, ok := Extension[I](v); ok {
		return implementation
	}
	return fallback
}

// standalone provides the fallbacks for a user-defined directory or mailbox.
type standalone struct{}

func (standalone) Network() underlay.Network                           { return nil }
func (standalone) Binding() underlay.Binding                           { return underlay.Binding{} }
func (standalone) Ticker() await.AlignedTicker                         { return await.NewAlignedTicker() }
func (standalone) IsLeaf(string) bool                                  { return false }
func (standalone) IsOutdated(string) bool                              { return false }
func (standalone) FetchServices(context.Context, string, string) error { return nil }
func (standalone) Overdue(string) map[string]error                     { return nil }
func (standalone) NoteForbidden(_, _, _ string)                        {}
func (standalone) NoteHandled(string, error)                           {}
