package main

import (
	"context"
	"encoding/json"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley"
)

const statusListener = "raft-status"

// status is what a node reports about its data directory.
type status struct {
	Server raft.Server
	Empty  bool // the node has neither voted nor stored an entry
}

func isEmpty(voter *raft.Raft) bool { return voter.Stats()["term"] == "0" }

// serveStatus sends this node's status to each connection, until the listener is closed.
func serveStatus(listener net.Listener, self raft.Server, voter *raft.Raft) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		_ = json.NewEncoder(conn).Encode(status{Server: self, Empty: isEmpty(voter)}) // the caller retries
		conn.Close()
	}
}

func fetchStatus(ctx context.Context, node *parley.Node, name string) (st status, err error) {
	ctx, cancel := context.WithTimeout(ctx, rpcTimeout)
	defer cancel()
	conn, err := node.Dial(ctx, name, statusListener)
	if err != nil {
		return status{}, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	err = json.NewDecoder(conn).Decode(&st)
	return st, err
}

// manageVoters creates the Raft cluster, and replaces voters that have lost their data. A step that fails is retried
// every second, until ctx is canceled.
func (s scheduler) manageVoters(ctx context.Context, node *parley.Node, voter *raft.Raft) {
	for {
		switch {
		case isEmpty(voter) && node.Name() == slices.Min(s.voters):
			s.bootstrap(ctx, node, voter)
		case voter.State() == raft.Leader:
			for _, name := range s.voters {
				if st, err := fetchStatus(ctx, node, name); err == nil {
					_ = admit(voter, st.Server)
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}
}

// bootstrap creates the Raft cluster if all voters are empty. A majority is not enough, because the others may have
// the log of an existing cluster.
func (s scheduler) bootstrap(ctx context.Context, node *parley.Node, voter *raft.Raft) {
	var first raft.Configuration
	for _, name := range s.voters {
		st, err := fetchStatus(ctx, node, name)
		if err != nil || !st.Empty {
			return
		}
		first.Servers = append(first.Servers, st.Server)
	}
	_ = voter.BootstrapCluster(first).Error()
}

// admit makes server a voter, replacing an earlier voter on the same node.
func admit(leader *raft.Raft, server raft.Server) error {
	current := leader.GetConfiguration().Configuration().Servers
	if slices.Contains(current, server) {
		return nil
	}
	for _, old := range current {
		if parseAddress(old.Address).node == parseAddress(server.Address).node {
			if err := leader.RemoveServer(old.ID, 0, rpcTimeout).Error(); err != nil {
				return err
			}
		}
	}
	return leader.AddVoter(server.ID, server.Address, 0, rpcTimeout).Error()
}
