package replica

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestCommitOfAnEarlierTermIsSkipped(t *testing.T) {
	var changes memkv.WriteSet
	changes.Put([]byte("k"), nil)
	for term, want := range map[uint64]bool{3: true, 5: false} {
		s := state{contents: memkv.New()}
		isApplied, err := s.apply(&raft.Log{Term: term, Data: encodeEntry(3, changes)})
		if err != nil || isApplied != want || (s.contents.Get([]byte("k")) != nil) != want {
			t.Errorf("in term %d: %v, %v", term, isApplied, err)
		}
	}
}

func TestOneClockThatJumpedAheadExpiresNothing(t *testing.T) {
	self := &report{Voter: "a/1", Idle: 3 * time.Hour}
	v := &view{self: self, reports: map[string]*report{"a": self, "b": {Voter: "b/1", Idle: time.Second}, "c": {Voter: "c/1"}}}
	j := journal{latest: &state{changed: time.Now().Add(-self.Idle)}, maxIdle: v.shortestIdle()}
	if _, idle := j.Load(); idle != time.Second {
		t.Errorf("the outbox's clock advances by %v", idle)
	}
}

// Whatever a peer reports, the leader proposes no change for another node.
func FuzzReport(f *testing.F) {
	fuzzing.Add(f, []byte(`{"servers":["a","b","c"],"voter":"b/2","leader":"a/1","applied":3,"members":[{"ID":"a/1"}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		r := new(report)
		if decodePoll(body, r) != nil {
			return
		}
		self := &report{Servers: []string{"a", "b", "c"}, Voter: "a/1", Leader: "a/1", Members: []raft.Server{{ID: "a/1"}}}
		v := &view{self: self, reports: map[string]*report{"a": self, "b": r}}
		if c := v.nextChange(); c != nil && nodeOf(c.id) != "b" || v.stateOf("b") == "" {
			t.Errorf("got %+v", c)
		}
	})
}
