package pubsub

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// clusterNode is what Topics uses of its node. Package cluster documents the methods, and tests provide their own.
type clusterNode interface {
	await.ServiceFetcher
	wiring.VersionChecker

	Name() string
	Instance() uint64
	IsObserver() bool
	Done() <-chan struct{}
	Ticker() await.AlignedTicker
	Router() underlay.NodeRouter

	Members() []cluster.Member
	Gossipers() []cluster.Member
	Member(name string) (cluster.Member, bool)
	Recipients(service string) map[string]bool
	Lookup(node, service string) (codec.Endpoint, error)
	GroupsChanged() <-chan struct{}
	Advertise(service, endpoint string) error
	Withdraw(service string) error

	CheckJoined() error
	IsLeaf(name string) bool
	RedialWindow() time.Duration
	TopicDirectory() wiring.TopicDirectory

	Identity() *identity.Identity
	AllowsMember(name, kind, topic string) bool
	MayEnter(node, group string) bool
}

// directoryOf returns the node's topic directory. That is needed only if there are leaves, and leaves require certificates.
func directoryOf(node clusterNode) wiring.TopicDirectory {
	if node.Identity() == nil {
		return noDirectory{}
	}
	return node.TopicDirectory()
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
