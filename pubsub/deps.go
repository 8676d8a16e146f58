package pubsub

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// deps holds the optional interfaces of the Directory that was passed to Open, or their fallbacks.
type deps struct {
	node      wiring.Node
	leaves    wiring.LeafChecker
	fleet     wiring.FleetSizer
	tracker   wiring.LeafTracker
	fetcher   wiring.ServiceFetcher
	lineages  underlay.Lineages
	versions  wiring.VersionChecker
	directory wiring.TopicDirectory
	gossipers func() []cluster.Member // lists the non-leaf members; without a topic directory, it lists all members
}

func resolveDeps(dir Directory) deps {
	d := deps{
		node:      wiring.NodeOf(dir),
		leaves:    wiring.LeafCheckerOf(dir),
		fleet:     wiring.FleetSizerOf(dir),
		tracker:   wiring.LeafTrackerOf(dir),
		fetcher:   wiring.ServiceFetcherOf(dir),
		lineages:  underlay.LineagesOf(wiring.RouterOf(dir)),
		versions:  wiring.VersionCheckerOf(dir),
		directory: noDirectory{},
		gossipers: dir.Members,
	}
	// The topic directory is needed only if there are leaves, and leaves require certificates.
	if source, ok := friend.As[wiring.TopicSource[cluster.Member]](dir); ok && dir.Identity() != nil {
		d.directory = source.TopicDirectory()
		d.gossipers = source.Gossipers
	}
	return d
}

// noDirectory is a stub topic directory for a node that must find its peers in the member list.
type noDirectory struct{}

func (noDirectory) DeclarePatterns(uint64, map[string]uint64) {}
func (noDirectory) DeclareTopics([]string, time.Duration)     {}
func (noDirectory) TakeUpdates() (wiring.TopicUpdates, <-chan struct{}) {
	return wiring.TopicUpdates{}, nil
}
func (noDirectory) View() wiring.TopicView            { return wiring.TopicView{IsFlat: true} }
func (noDirectory) Recipients(string) map[string]bool { return nil }
func (noDirectory) Covers(wiring.TopicInstance) bool  { return false }

func (noDirectory) Find(context.Context, wiring.TopicQuery) wiring.TopicResult {
	return wiring.TopicResult{}
}
