package sp

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Directory publishes this node's services and finds those of others; *cluster.Node is one.
//
// Its methods must be safe for concurrent use. Only the sequence of Providers may wait for the
// network, because sockets call the other methods without a context.
//
// A decorator of a *cluster.Node keeps the node's identity, and with it TLS and the policy. It must
// forward the node's method Identity, or pass every Lookup on and return or wrap its error, or pass every
// call of Providers on with its context. The last two methods are called for the name "(probe)" to find the node.
type Directory interface {
	// Advertise publishes service at endpoint: a URL, or ":PORT" on this node's host.
	Advertise(service, endpoint string) error
	// Withdraw takes an advertised service back.
	Withdraw(service string) error
	// BindHost is the IP address, or wildcard, to listen on.
	BindHost() string
	// Providers returns all live nodes that offer service with their endpoints: the
	// whole set now and again after each change, until ctx or the directory ends.
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
	// Lookup returns where node offers service. If the node has failed, the error or one that it
	// wraps has a method NodeFailed() bool that returns true.
	Lookup(node, service string) (codec.Endpoint, error)
}

// ServiceName returns the service of a name in a [Directory]: NAME/ROLE, such as prices/pub. So
// several roles can share a name, and a subscriber never connects to a puller.
//
// role is req, rep, push, pull, pub, sub, pair, pair1, bus, surveyor, respondent or star. A
// node's own plain endpoints are rep/rep and pull/pull.
//
// Errors: *codec.NameError, an unknown role.
func ServiceName(name, role string) (string, error) {
	if err := codec.ValidName(name); err != nil {
		if bad, ok := errors.AsType[*codec.NameError](err); ok {
			bad.What = "name"
		}
		return "", err
	}
	if _, ok := roles[role]; !ok {
		return "", unknownRole(role)
	}
	service := name + "/" + role
	if err := codec.ValidService(service); err != nil {
		return "", err
	}
	return service, nil
}

// serviceOf returns the service that a socket of this protocol offers or follows under name.
func serviceOf(name string, info wire.Protocol, follow bool) (string, error) {
	role := info.SelfName
	if follow {
		role = info.PeerName
	}
	service, err := ServiceName(name, role)
	if err != nil {
		return "", fmt.Errorf("sp: %w", err)
	}
	return service, nil
}

// The roles, for [NewBridge], [Probe] and [ServiceName].
const (
	RoleReq        = "req"
	RoleRep        = "rep"
	RolePush       = "push"
	RolePull       = "pull"
	RolePub        = "pub"
	RoleSub        = "sub"
	RoleSurveyor   = "surveyor"
	RoleRespondent = "respondent"
	RolePair       = "pair"
	RolePair1      = "pair1"
	RoleBus        = "bus"
	RoleStar       = "star"
)

// Node is a [Directory] that knows the name of its own node; *cluster.Node is one.
type Node interface {
	Directory
	Name() string
}

// join offers and follows name. Of two nodes only the one with the lower name dials, so each pair has
// one connection.
func (s *Socket) join(node Node, name string) (bound string, err error) {
	bound, err = s.Offer(node, name)
	if err != nil {
		return "", err
	}
	return bound, s.follow(node, "", node.Name(), name)
}
