package cluster

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/reach"
	"github.com/parley-mesh/parley/internal/net/proxy"
)

// LeafMode controls whether a node runs as a leaf: a node that cannot accept inbound connections, for example
// because it is behind NAT.
type LeafMode uint8

const (
	LeafAuto   LeafMode = iota // become a leaf while inbound connections fail, if the node has an identity
	LeafAlways                 // always run as a leaf
	LeafNever                  // fail to join if inbound connections fail
)

// Reasons why a node that cannot accept inbound connections did not become a leaf; see [DialBackError].
var (
	ErrLeafForbidden     = errors.New("leaf mode is disabled")
	ErrLeafNeedsIdentity = errors.New("only a node with an identity can be a leaf")
)

// Reach describes how other nodes connect to this one; see [Node.Reach].
type Reach struct {
	Leaf   bool
	Forced bool     // the node is a leaf because of LeafAlways
	Reason string   // why the node is a leaf
	Homes  []string // homes that the node is currently connected to
	Guests int      // number of leaves that use this node as a home
	Bound  string   // ip:port that the node listens on
	Moves  int      // number of times its local or public (NAT) address has changed
}

// DialBackError reports that this node cannot accept inbound connections, and why it did not become a leaf. It
// wraps [ErrUnreachableFrom] and NoLeaf.
type DialBackError struct {
	Member string         // the member that tried to connect
	Addr   netip.AddrPort // this node's advertised address
	SeenAs netip.Addr     // source address of this node's connection as seen by Member; differs from Addr behind NAT
	Cause  error          // why the connection attempt failed
	NoLeaf error          // ErrLeafForbidden, ErrLeafNeedsIdentity, or why no home accepted the node
}

func (e *DialBackError) Error() string {
	advice := "open that TCP port and advertise an address that reaches it"
	if e.Cause == reach.ErrLoopback {
		advice = "bind or advertise a non-loopback address of this host"
	}
	if e.NoLeaf == ErrLeafNeedsIdentity {
		advice += ", or " + adviceIdentity
	}
	return fmt.Sprintf("%v %s, and %v; %s", ErrUnreachableFrom, e.where(), e.NoLeaf, advice)
}

func (e *DialBackError) Unwrap() []error { return []error{ErrUnreachableFrom, e.NoLeaf} }

// Reason describes the failed check, such as "hub cannot dial it at 192.168.1.2:7946 (no response)".
func (e *DialBackError) Reason() string {
	if e.Member == "" {
		return "it cannot be dialed " + e.where()
	}
	return e.Member + " cannot dial it " + e.where()
}

func (e *DialBackError) where() string {
	if e.Cause != reach.ErrLoopback && e.SeenAs.IsValid() && e.SeenAs != e.Addr.Addr() {
		return fmt.Sprintf("at %v (it is behind NAT, and its connections come from %v)", e.Addr, e.SeenAs)
	}
	return fmt.Sprintf("at %v (%v)", e.Addr, e.Cause)
}

// Reach reports how other nodes connect to this one: directly or, for a leaf, through its homes.
func (n *Node) Reach() Reach {
	n.roster.RLock()
	defer n.roster.RUnlock()
	var homes []string
	for _, hc := range n.conns.OwnLocked() {
		homes = append(homes, hc.Name)
	}
	slices.Sort(homes)
	return Reach{
		Leaf:   n.roster.IsLeaf(),
		Forced: n.settings.Leaf == LeafAlways,
		Reason: n.reach.WhyLeafLocked(),
		Homes:  homes,
		Guests: len(n.conns.Leaves),
		Bound:  n.transport.Bound.String(),
		Moves:  n.dialer.Moves(),
	}
}

func explainDialBack(f reach.Failure) reach.Explanation { return new(DialBackError(f)) }

func (s *settings) whyNoLeaf() error {
	switch {
	case s.Leaf == LeafNever:
		return ErrLeafForbidden
	case s.identity == nil:
		return ErrLeafNeedsIdentity
	}
	return nil
}

func (s *settings) whyAlwaysLeaf() string {
	switch {
	case s.proxied:
		return proxy.LeafReason
	case s.Leaf == LeafAlways:
		return "it is configured as a leaf"
	}
	return ""
}

// RedialWindow returns the period over which leaves should spread their dials when all of them need to connect. It
// is zero on a member, in a small fleet, and without a home.
func (a nodeAPI) RedialWindow() time.Duration { return a.conns.RedialWindow() }

// CheckUplink reports whether this node is a leaf with a home that answers its heartbeats in time. On a
// power-saving leaf, it also triggers a heartbeat, so that the next result is up to date.
func (a nodeAPI) CheckUplink() bool {
	a.roster.RLock()
	defer a.roster.RUnlock()
	a.conns.CheckLocked()
	return a.conns.IsOnlineLocked()
}
