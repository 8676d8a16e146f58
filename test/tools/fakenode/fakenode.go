// Package fakenode helps tests to run a component on a scripted node, which the public constructors do not accept.
package fakenode

import (
	"context"
	"errors"
	"iter"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Base has the methods of a cluster.Node that most fakes do not care about. It describes an unsecured member that has
// joined, and knows no groups, leaves or outdated nodes. A fake embeds it, and overrides what the test needs.
type Base struct{}

var errNoGroup = errors.New("the fake node knows no groups")

func (Base) Identity() *identity.Identity                        { return nil }
func (Base) Network() underlay.Network                           { return nil }
func (Base) Router() underlay.NodeRouter                         { return directRouter{} }
func (Base) Ticker() await.AlignedTicker                         { return await.NewAlignedTicker() }
func (Base) IsObserver() bool                                    { return false }
func (Base) IsLeaf(string) bool                                  { return false }
func (Base) IsOutdated(string) bool                              { return false }
func (Base) CheckJoined() error                                  { return nil }
func (Base) CheckUplink() bool                                   { return false }
func (Base) RedialWindow() time.Duration                         { return 0 }
func (Base) Track(string) (release func())                       { return func() {} }
func (Base) AwaitTracked(context.Context, string) error          { return nil }
func (Base) FetchServices(context.Context, string, string) error { return nil }
func (Base) AwaitServices(context.Context, string) time.Time     { return time.Time{} }
func (Base) HasLeft(context.Context, string, uint64, bool) bool  { return false }
func (Base) Overdue(string) map[string]error                     { return nil }
func (Base) Expected(string, time.Duration) map[string]error     { return nil }
func (Base) Lacks(_, _ string) bool                              { return false }
func (Base) GroupsChanged() <-chan struct{}                      { return nil }
func (Base) GroupMembers(string) ([]string, error)               { return nil, errNoGroup }
func (Base) OwnGroups() []string                                 { return nil }
func (Base) InGroup(string) bool                                 { return false }
func (Base) MayEnter(_, _ string) bool                           { return true }
func (Base) Revocations() (entries int, digest string)           { return 0, "" }
func (Base) TopicDirectory() wiring.TopicDirectory               { return nil }

// directRouter makes every connection use the advertised port. Calls of the methods that it omits panic.
type directRouter struct{ underlay.NodeRouter }

func (directRouter) DialWith(context.Context, string, string, string, underlay.DialOptions) (net.Conn, error) {
	return nil, underlay.ErrDirect
}

func (directRouter) Share(ln net.Listener) net.Listener               { return ln }
func (directRouter) Lineage(string, uint64) underlay.Lineage          { return underlay.Lineage{} }
func (directRouter) Route(string) underlay.Route                      { return underlay.Route{} }
func (directRouter) OuterAddr() netip.AddrPort                        { return netip.AddrPort{} }
func (directRouter) Suspect(_, _ string)                              {}
func (directRouter) Relays(string) []string                           { return nil }
func (directRouter) SetRelay(bool)                                    {}
func (directRouter) RelayCounts() (copied, refused uint64)            { return 0, 0 }
func (directRouter) RelayLoad() (copying, limit int)                  { return 0, 0 }
func (directRouter) AddIdle(func(string)) func()                      { return func() {} }
func (directRouter) AddActivitySource(underlay.ActivitySource) func() { return func() {} }

// Directory is the part of a node that every fake for a Messenger or a socket provides.
type Directory interface {
	Name() string
	Instance() uint64
	BindHost() string
	Lookup(node, service string) (codec.Endpoint, error)
	Advertise(service, endpoint string) error
	Withdraw(service string) error
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
}

// groups is the part of a node that a fake with groups provides.
type groups interface {
	GroupsChanged() <-chan struct{}
	GroupMembers(group string) ([]string, error)
	InGroup(group string) bool
}

// Node is a Directory on which a Messenger can run.
type Node struct {
	Directory
	Base
	access.HostField

	groups     groups
	generation *atomic.Uint64
	isCached   bool
}

// Of completes d. It also uses these methods if d has them: Identity, IsOutdated, those of groups, and Generation, which is passed d
// and returns nil if the results of Lookup must not be cached.
func Of(d Directory) *Node {
	n := &Node{Directory: d, groups: Base{}}
	host := Name(n, d.Name())
	if secured, ok := d.(interface{ Identity() *identity.Identity }); ok {
		host.Identity = secured.Identity()
	}
	if g, ok := d.(groups); ok {
		n.groups = g
	}
	if versioned, ok := d.(interface{ Generation(any) *atomic.Uint64 }); ok {
		n.generation = versioned.Generation(d)
	}
	if n.isCached = n.generation != nil; !n.isCached {
		n.generation = new(atomic.Uint64)
	}
	return n
}

// Name makes node an unsecured host with that name, and returns the host.
func Name(node access.Hosted, name string) *access.Host {
	host := access.HostOf(node)
	host.Name, host.Overdue = name, Base{}.Overdue
	return host
}

func (n *Node) Generation() *atomic.Uint64                  { return n.generation }
func (n *Node) GroupsChanged() <-chan struct{}              { return n.groups.GroupsChanged() }
func (n *Node) GroupMembers(group string) ([]string, error) { return n.groups.GroupMembers(group) }
func (n *Node) InGroup(group string) bool                   { return n.groups.InGroup(group) }

// Lookup invalidates its own result if the fake changes without notice.
func (n *Node) Lookup(node, service string) (codec.Endpoint, error) {
	if !n.isCached {
		n.generation.Add(1)
	}
	return n.Directory.Lookup(node, service)
}

func (n *Node) IsOutdated(node string) bool {
	d, ok := n.Directory.(interface{ IsOutdated(string) bool })
	return ok && d.IsOutdated(node)
}
