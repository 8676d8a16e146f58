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
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Directory advertises this node's services and discovers those of other nodes. Pass a *cluster.Node: only Parley can
// implement the interface, so a socket always uses the node's certificate and policy.
type Directory interface {
	hosted

	// Advertise publishes service at endpoint: a URL, or ":PORT" on this node's host.
	Advertise(service, endpoint string) error
	// Withdraw stops advertising service.
	Withdraw(service string) error
	// BindHost is the IP address, or wildcard, to listen on.
	BindHost() string
	// Providers yields the endpoints of all live nodes that offer service. It yields the whole set immediately
	// and after each change, until ctx is done or the directory is closed.
	Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint]
	// Lookup returns the endpoint at which node offers service.
	Lookup(node, service string) (codec.Endpoint, error)
}

type hosted = access.Hosted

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
	if err := valid.Service(service); err != nil {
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
func advertisedEndpoint(dir hosted, bound string) string {
	scheme, hostport, _ := strings.Cut(bound, "://")
	host, port, err := net.SplitHostPort(hostport)
	if err != nil {
		return bound
	}
	if secured := access.HostOf(dir).Identity != nil; secured == (scheme == schemeTLSTCP) {
		return ":" + port
	}
	if access.HostOf(dir).Addr != nil { // use the host at which other nodes reach this one
		if own, _, err := net.SplitHostPort(access.HostOf(dir).Addr()); err == nil {
			host = own
		}
	}
	return scheme + "://" + net.JoinHostPort(host, port)
}
