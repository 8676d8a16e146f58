package replica

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/netconn"
)

const (
	rpcTimeout    = 5 * time.Second // limits the time without progress
	idleConns     = 2               // for each peer: one for heartbeats, and one for entries
	maxBatchBytes = 1 << 20         // a single entry may exceed it
)

// transport adapts raft.NetworkTransport to large entries and to routine restarts.
type transport struct {
	*raft.NetworkTransport
	running context.Context
	voter   atomic.Pointer[voter] // set once Raft has started
}

func newTransport(running, healthy context.Context, network *netconn.Network, id raft.ServerID, logger hclog.Logger) (*transport, error) {
	listener, err := network.Listen(listenerOf(id))
	if err != nil {
		return nil, err
	}
	inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:  &streamLayer{Listener: listener, network: network, id: id, running: running, healthy: healthy},
		Logger:  logger,
		MaxPool: idleConns,
		Timeout: rpcTimeout,

		MaxRPCsInFlight:         1, // the engine has one commit in flight, so pipelining would gain nothing; pre-vote detection also needs 1
		MsgpackUseNewTimeFormat: true,
	})
	return &transport{NetworkTransport: inner, running: running}, nil
}

// SetHeartbeatHandler disables Raft's optional fast path, which changes the term concurrently with Raft's main loop.
func (*transport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntries sends entries to a follower, limiting the batch to maxBatchBytes. It retries while the follower is
// down, because Raft's own backoff would leave a restarted follower without entries for up to 10 s.
func (t *transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	size := 0
	for i, e := range req.Entries {
		size += len(e.Data)
		if i > 0 && size > maxBatchBytes {
			req.Entries = req.Entries[:i] // modify req in place, because Raft reads from it which entries were sent
			break
		}
	}
	backoff := await.Backoff{Min: 5 * time.Millisecond, Max: pollInterval}
	for {
		err := t.NetworkTransport.AppendEntries(id, to, req, resp)
		v := t.voter.Load()
		if err == nil || v == nil || !backoff.Sleep(t.running) || !v.replicatesTo(id, req.Term) {
			return err
		}
	}
}

func (t *transport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return skipStaleConns(func() error { return t.NetworkTransport.RequestVote(id, to, req, resp) })
}

// skipStaleConns retries a failed call until the idle connections are used up. They are broken if the peer has
// restarted, and each would otherwise cost an election round.
func skipStaleConns(call func() error) error {
	for range idleConns {
		if call() == nil {
			return nil
		}
	}
	return call()
}
