package sp

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Directory advertises this node's services and discovers those of other nodes. *cluster.Node implements it.
//
// Its methods must be safe for concurrent use. Only the iterator returned by Providers may block on the
// network, because sockets call the other methods without a context.
//
// A wrapper around a *cluster.Node preserves the node's identity, and therefore its TLS settings and policy.
// For this to work, the wrapper must do one of the following: forward the node's Identity method, forward
// every Lookup and return or wrap its error, or forward every call to Providers with its context. Lookup and
// Providers are called with the name "(probe)" to find the underlying node.
type Directory interface {
	// Advertise publishes service at endpoint: a URL, or ":PORT" on this node's host.
	Advertise(service, endpoint string) error
	// Withdraw stops advertising service.
	Withdraw(service string) error
	// BindHost is the IP address, or wildcard, to listen on.
	BindHost() string
	// Providers yields the endpoints of all live nodes that offer service. It yields the whole set immediately
	// and after each change, until ctx is done or the directory is closed.
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
	// Lookup returns the endpoint at which node offers service. If the node has failed, the error, or an error
	// that it wraps, has a method NodeFailed() bool that returns true.
	Lookup(node, service string) (codec.Endpoint, error)
}

// ServiceName returns the service under which a name is advertised in a [Directory]. It has the form
// NAME/ROLE, such as prices/pub, so several roles can share a name and a subscriber never connects to a
// puller.
//
// role is req, rep, push, pull, pub, sub, pair, pair1, bus, surveyor, respondent or star. A node's own plain
// SP endpoints are rep/rep and pull/pull.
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

// Node is a [Directory] that knows the name of its own node. *cluster.Node implements it.
type Node interface {
	Directory
	Name() string
}

// join both offers and follows name. Of any two nodes, only the one with the lower name dials, so each pair has one
// connection.
func (s *Socket) join(node Node, name string) (bound string, err error) {
	bound, err = s.Offer(node, name)
	if err != nil {
		return "", err
	}
	return bound, s.follow(node, "", node.Name(), name)
}

// advertisedEndpoint returns the endpoint to advertise in dir for a listener's bound address. The result is ":PORT" if
// the address uses the cluster's default scheme, which is tls+tcp in a secured cluster and tcp otherwise. For
// any other scheme, the result is a full URL.
func advertisedEndpoint(dir Directory, bound string) string {
	scheme, hostport, _ := strings.Cut(bound, "://")
	host, port, err := net.SplitHostPort(hostport)
	if err != nil {
		return bound
	}
	if secured := dir != nil && access.IsSecured(dir); secured == (scheme == schemeTLSTCP) {
		return ":" + port
	}
	if node := resolveDeps(dir).address; node != nil { // use the host at which other nodes reach this one
		if own, _, err := net.SplitHostPort(node.Addr()); err == nil {
			host = own
		}
	}
	return scheme + "://" + net.JoinHostPort(host, port)
}
