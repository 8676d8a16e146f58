package unicast

import (
	"context"
	"iter"

	"github.com/parley-mesh/parley/codec"
)

// Services under which a Messenger is advertised.
const (
	ServiceRep  = "unicast-rep"  // SP REP: Send, Request and Ping
	ServicePull = "unicast-pull" // SP PULL: Push

	// With PlainOn, for programs that are not nodes.
	ServicePlainRep  = "rep/rep"   // SP REP: raw requests and replies
	ServicePlainPull = "pull/pull" // SP PULL: raw messages
)

// Directory is what a Messenger needs of the cluster; *cluster.Node satisfies it.
// All methods may be called concurrently.
//
// With a *cluster.Node, results of Lookup are cached until the cluster changes. Any other Directory
// is asked for each message.
//
// A decorator of a *cluster.Node keeps the node's identity, and with it TLS and the policy. It must
// forward the node's method Identity, or pass every Lookup on and return or wrap its error, or pass every
// call of Providers on with its context. The last two methods are called for the name "(probe)" to find the node.
type Directory interface {
	// Name is this node's name. Instance identifies this run of it.
	Name() string
	Instance() uint64

	// BindHost is the address that listeners bind to, a wildcard included.
	BindHost() string

	// Lookup returns where node offers service. It reads memory and does not wait.
	// Its errors reach the Messenger's caller unchanged, inside an *Error.
	//
	// An error in their chain may have these methods:
	//
	//   - NodeFailed() bool: the node is considered dead. Calls in flight to it end at once.
	//   - GoneSince() (time.Time, bool): when it left or failed. Calls wait for it until
	//     Config.RestartWait after that.
	//   - NodeInstance() uint64: the instance that the error is about. Handlers end when their
	//     sender's instance has failed or was replaced.
	Lookup(node, service string) (codec.Endpoint, error)

	// Advertise offers service at endpoint, ":PORT" for a port of this node's
	// own address; Withdraw ends it.
	Advertise(service, endpoint string) error
	Withdraw(service string) error

	// Providers yields where service is offered, by node name, now and again
	// after each change, until ctx ends.
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
}
