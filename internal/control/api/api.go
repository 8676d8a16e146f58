// Package api defines the contract between an agent and its callers: the calls ([Agent], [Sender]), their types, and
// the error codes of a [Fault]. Package agent implements the calls, package server exposes them over HTTP, and
// package agentconn makes them from another process.
//
// Every entry point reads a message's options from the table in options.go, and validates them with options_check.go.
//
// Other releases depend on the JSON fields, and on the paths and parameters in wire.go. You can add to them, but must
// not change them.
package api

import (
	"context"
	"io"
	"iter"
	"time"
)

// MaxMessage is the largest body of a message, in bytes.
const MaxMessage = 1 << 20

// Sender is the part of the API that sends messages and lists their possible receivers. Both an agent and a temporary
// node implement it, so a command that needs nothing more also works with --join. Every call honors its context, and
// every error is a *Fault.
type Sender interface {
	// Members lists the known nodes, sorted by name.
	Members(ctx context.Context) ([]Member, error)
	// Groups lists the members of one group, or of all if group is empty.
	Groups(ctx context.Context, group string) ([]GroupMember, error)
	// Deliver sends a message of any kind. An error's Outcome reports whether the message may have been handled. Use
	// [Delivery.Check] on the receipt of a broadcast or publish.
	Deliver(ctx context.Context, d Delivery) (Result, error)
	// Audience lists the nodes that a [Query] addresses: those that match to.Node, or all members if to.Node is empty.
	// It uses only the options that [SendOptions.ForAudience] keeps. It fails with CodeEmptyGroup if no node matches,
	// and with CodeUnknownNode if to.Node contains an unknown name.
	Audience(ctx context.Context, to SendOptions) (Audience, error)
	Ping(ctx context.Context, to SendOptions) (Pong, error)
}

// Agent is the API of a running agent. agent.Agent implements it, and package agentconn forwards it over the control
// socket. Its sequences finish without an error when ctx is canceled, and with an error when the agent stops. The
// caller must eventually cancel ctx.
type Agent interface {
	Sender
	Outbox

	Info(ctx context.Context) (Info, error)
	// Recipients lists the members of the group to.Node.
	Recipients(ctx context.Context, to SendOptions) (Recipients, error)
	// Join contacts seeds and returns how many answered.
	Join(ctx context.Context, seeds []string) (int, error)
	// Forget removes members that left or failed from the list and returns their names.
	Forget(ctx context.Context, names []string) ([]string, error)
	// Leave leaves the cluster and stops the agent.
	Leave(ctx context.Context) error
	// Reload reads the identity and the configuration again, and waits until the new handlers are serving.
	Reload(ctx context.Context, opts ReloadOptions) (Reload, error)
	// Tags changes the node's tags and returns all of them.
	Tags(ctx context.Context, change TagChange) (map[string]string, error)
	// Keys changes or lists the gossip keys of all nodes.
	Keys(ctx context.Context, change KeyChange) (KeyReport, error)
	// Revocations publishes a signed revocation list, or returns the published ones.
	Revocations(ctx context.Context, p Publication) (PublicationReport, error)

	// Events yields the cluster's changes. It subscribes when called, before the loop begins.
	Events(ctx context.Context) iter.Seq2[Event, error]
	// Listen yields a listener's events. It attaches when called, before the loop begins.
	Listen(ctx context.Context, opts ListenOptions) iter.Seq2[ListenerEvent, error]
	// Subscribe is like Listen for published messages. It accepts several patterns, or one pattern in one group. It
	// yields its first event once all publishers know about the subscription.
	Subscribe(ctx context.Context, opts ListenOptions) iter.Seq2[ListenerEvent, error]
	// Answer acknowledges or fails message seq of a listener.
	Answer(ctx context.Context, listenerID string, seq uint64, a Answer) error
	// Report changes the slots and the state of a listener.
	Report(ctx context.Context, listenerID string, r ListenerReport) error

	// Providers yields all nodes that offer service, this one included, now and after each change.
	Providers(ctx context.Context, service string) iter.Seq2[Providers, error]
	// Lookup returns where node offers service.
	Lookup(ctx context.Context, node, service string) (Provider, error)
	// Offer advertises a local process's service until ctx is done or the loop stops, and yields once when the service
	// is advertised. It fails with CodeTaken if another session offers the service. An earlier offer of the same
	// session is replaced, and fails with CodeCanceled.
	Offer(ctx context.Context, o Offer) iter.Seq2[Provider, error]

	// Pipe opens a stream to to.Node within the given time, and connects in and out to it. If to.Node is empty, Pipe
	// instead accepts the next stream on to.Topic. It calls started once, with the peer's name.
	//
	// Pipe returns when ctx is done, or when both directions have finished and the peer has received everything that
	// was read from in. It closes in when the peer stops accepting data.
	Pipe(ctx context.Context, to SendOptions, within time.Duration, in io.ReadCloser, out io.Writer, started func(node string)) error
}
