package replica

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley"
)

// answeringTransport returns a transport that grants every request, until stop is called.
func (l *lab) answeringTransport(healthy context.Context, id raft.ServerID) (_ *transport, stop func()) {
	running, cancel := context.WithCancel(l.t.Context())
	t, err := newTransport(running, healthy, l.Node(nodeOf(id)).Net, id, hclog.NewNullLogger())
	l.must(err)
	go func() {
		for {
			select {
			case rpc := <-t.Consumer():
				rpc.Respond(&raft.RequestVoteResponse{Granted: true}, nil)
			case <-running.Done():
				return
			}
		}
	}()
	stop = func() {
		cancel()
		_ = t.Close()
	}
	l.t.Cleanup(stop)
	return t, stop
}

func TestTransport(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		l.Start(parley.Config{Name: "b", Logger: silent})
		healthy, failStore := context.WithCancel(t.Context())
		defer failStore()
		from, _ := l.answeringTransport(t.Context(), "web/1")
		_, stop := l.answeringTransport(healthy, "b/1")
		vote := func(id raft.ServerID) error {
			return from.RequestVote(id, raft.ServerAddress(id), new(raft.RequestVoteRequest), new(raft.RequestVoteResponse))
		}

		large := &raft.Log{Data: make([]byte, 512<<10)}
		batch := &raft.AppendEntriesRequest{Entries: []*raft.Log{large, large, large}}
		l.must(from.AppendEntries("b/1", "b/1", batch, new(raft.AppendEntriesResponse)))
		if len(batch.Entries) != 2 {
			t.Errorf("got %d entries in the batch, want 2", len(batch.Entries))
		}

		batch.Entries = []*raft.Log{{Data: make([]byte, maxBatchBytes+1)}, large}
		l.must(from.AppendEntries("b/1", "b/1", batch, new(raft.AppendEntriesResponse)))
		if len(batch.Entries) != 1 {
			t.Errorf("got %d entries in a batch that starts with an oversized one, want 1", len(batch.Entries))
		}

		stop()
		time.Sleep(time.Second)
		l.answeringTransport(healthy, "b/1")
		if err := vote("b/1"); err != nil {
			t.Errorf("the first vote after a restart: %v", err)
		}
		if vote("b/2") == nil {
			t.Error("a server voted for another disk")
		}
		failStore()
		if vote("b/1") == nil {
			t.Error("a server voted after its store had failed")
		}
	})
}
