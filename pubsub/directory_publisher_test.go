package pubsub

import (
	"testing"
	"time"
)

type largeFleet struct{ clusterNode }

func (largeFleet) RedialWindow() time.Duration { return 13 * time.Second }

func TestFetchIsDeferredOnlyWhileNoMessageWaitsForIt(t *testing.T) {
	x := &publisher{Topics: &Topics{node: largeFleet{}}}
	var idle, searched, holding peer
	searched.maybeStale = true
	holding.held.messages = []*heldMessage{{}}
	for name, p := range map[string]*peer{"idle": &idle, "found by a Publish": &searched, "with a held message": &holding} {
		x.deferFetchLocked(p)
		if isDeferred := !p.deferredUntil.IsZero(); isDeferred != (p == &idle) {
			t.Errorf("%s: deferred = %v, want true only for the idle peer", name, isDeferred)
		}
	}
}
