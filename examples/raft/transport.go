package main

import (
	"context"
	"io"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley"
)

const (
	idleConns  = 3               // per voter
	rpcTimeout = 2 * time.Second // must stay below half of Config.Grace, because Raft's shutdown waits for RPCs in flight
)

// address is a net.Addr of the form NODE/LISTENER. It stays valid when a node moves to another host or port.
type address struct{ node, listener string }

func (address) Network() string  { return "parley" }
func (a address) String() string { return a.node + "/" + a.listener }

func parseAddress(text raft.ServerAddress) address {
	node, listener, _ := strings.Cut(string(text), "/")
	return address{node, listener}
}

// newTransport returns raft's own network transport over the node's connections.
//
// The listener's name contains the voter's ID, because Raft does not check which voter answers at an address.
func newTransport(node *parley.Node, id raft.ServerID, log io.Writer) (*raft.NetworkTransport, error) {
	self := address{node.Name(), "raft-" + string(id)}
	listener, err := node.Listen(self.listener)
	if err != nil {
		return nil, err
	}
	return raft.NewNetworkTransport(streamLayer{listener, node, self}, idleConns, rpcTimeout, log), nil
}

// streamLayer is a raft.StreamLayer over the node's connections.
type streamLayer struct {
	net.Listener
	node *parley.Node
	self address
}

func (s streamLayer) Addr() net.Addr { return s.self }

func (s streamLayer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	to := parseAddress(target)
	return s.node.Dial(ctx, to.node, to.listener)
}
