package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Service names that a Messenger advertises. Pass them to cluster.Node.Lookup or WaitForNode.
const (
	ServiceRep  = "unicast-rep"  // SP REP: Send, Request and Ping
	ServicePull = "unicast-pull" // SP PULL: Push

	// These are advertised only with PlainOn, for programs that are not nodes.
	ServicePlainRep  = "rep/rep"   // SP REP: raw requests and replies
	ServicePlainPull = "pull/pull" // SP PULL: raw messages
)

// directory is what a Messenger uses of its node. Package cluster documents the methods, and tests provide their own.
type directory interface {
	peer.Directory
	access.Hosted
	wiring.VersionChecker

	Instance() uint64
	Network() underlay.Network
	BindHost() string
	Advertise(service, endpoint string) error
	Withdraw(service string) error

	AwaitServices(ctx context.Context, node string) (since time.Time)
	HasLeft(ctx context.Context, node string, instance uint64, wait bool) bool
	Overdue(service string) map[string]error

	GroupsChanged() <-chan struct{}
	GroupMembers(group string) ([]string, error)
	OwnGroups() []string
	InGroup(group string) bool
	MayEnter(node, group string) bool
}
