package unicast

import (
	"context"
	"iter"

	"github.com/parley-mesh/parley/codec"
)

// Service names that a Messenger advertises. Pass them to cluster.Node.Lookup or WaitForNode.
const (
	ServiceRep  = "unicast-rep"  // SP REP: Send, Request and Ping
	ServicePull = "unicast-pull" // SP PULL: Push

	// These are advertised only with PlainOn, for programs that are not nodes.
	ServicePlainRep  = "rep/rep"   // SP REP: raw requests and replies
	ServicePlainPull = "pull/pull" // SP PULL: raw messages
)

// Directory is the service discovery interface that a Messenger uses to find its peers. *cluster.Node
// implements it. All methods may be called concurrently.
//
// With a *cluster.Node, the results of Lookup are cached until the cluster changes. Any other Directory is
// queried for every message.
//
// A type that wraps a *cluster.Node must preserve the node's identity, on which TLS and the policy depend. To do so, it
// must do one of the following: forward the node's Identity method; forward every Lookup and return or wrap its error;
// or forward every call to Providers with its context. The Messenger calls Lookup and Providers with the name "(probe)"
// to find the underlying node.
type Directory interface {
	// Name returns this node's name, and Instance returns the ID of its current run.
	Name() string
	Instance() uint64

	// BindHost returns the address that listeners bind to, which may be a wildcard.
	BindHost() string

	// Lookup returns the endpoint at which node offers service. It reads from memory and does not block. Its
	// errors reach the Messenger's caller unchanged, wrapped in an *Error.
	//
	// An error in the chain may implement these methods:
	//
	//   - NodeFailed() bool reports that the node is considered dead. Calls in flight to it fail immediately.
	//   - GoneSince() (time.Time, bool) returns when the node left or failed. Calls wait for the node until
	//     Config.RestartWait after that time.
	//   - NodeInstance() uint64 returns the instance that the error refers to. A handler's context is canceled
	//     when its sender's instance has failed or been replaced.
	Lookup(node, service string) (codec.Endpoint, error)

	// Advertise registers service at endpoint, where ":PORT" means a port on this node's own address. Withdraw
	// deregisters it.
	Advertise(service, endpoint string) error
	Withdraw(service string) error

	// Providers yields the endpoints of service by node name, immediately and after each change, until ctx is
	// done.
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
}
