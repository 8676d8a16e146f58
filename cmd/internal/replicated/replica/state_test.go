package replica

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

func TestCommitOfAnEarlierTermIsSkipped(t *testing.T) {
	var changes memkv.WriteSet
	changes.Put([]byte("k"), nil)
	for term, want := range map[uint64]bool{3: true, 5: false} {
		s := state{contents: memkv.New()}
		isApplied, err := s.apply(&raft.Log{Term: term, Data: encodeEntry(3, changes)})
		if err != nil || isApplied != want || (s.contents.Get([]byte("k")) != nil) != want {
			t.Errorf("in term %d: got applied = %v, %v; want %v", term, isApplied, err, want)
		}
	}
}

func TestSnapshotRestoresTheContentsFromBoundedChunks(t *testing.T) {
	value := make([]byte, 100<<10)
	property.Check(t, 20, func(t *rapid.T) {
		s := state{contents: memkv.New()}
		for key, size := range rapid.SliceOfN(rapid.SampledFrom([]int{len(value), 0, 10}), 0, 12).Draw(t, "sizes") {
			var changes memkv.WriteSet
			changes.Put([]byte{byte(key)}, value[:size])
			must(t, s.contents.Apply(changes))
		}
		var sink memorySink
		must(t, s.Persist(&sink))
		restored, err := readState(bytes.NewReader(sink.written.Bytes()), time.Time{})
		if err != nil || restored.contents.Size() != s.contents.Size() {
			t.Fatalf("got %d bytes and %v, want %d bytes", restored.contents.Size(), err, s.contents.Size())
		}
		var sizes []int
		must(t, raftstore.ReadChunks(&sink.written, func(chunk []byte) error {
			sizes = append(sizes, len(chunk))
			return nil
		}))
		for i, size := range sizes {
			if size > 256<<10+len(value) || size < 256<<10 && i < len(sizes)-1 {
				t.Fatalf("got chunks of %v bytes, want 256 KiB, rounded up to a whole value", sizes)
			}
		}
	})
}

type memorySink struct {
	raft.SnapshotSink
	written bytes.Buffer
}

func (s *memorySink) Write(b []byte) (int, error) { return s.written.Write(b) }

func TestOnlyAChangeAdvancesTheTimeOfTheLastChange(t *testing.T) {
	var changes memkv.WriteSet
	changes.Put([]byte("k"), nil)
	s := state{contents: memkv.New()}
	for second, changes := range []memkv.WriteSet{nil, changes, nil} {
		_, err := s.apply(&raft.Log{Term: 1, Data: encodeEntry(1, changes), AppendedAt: time.Unix(int64(second), 0)})
		must(t, err)
	}
	if got := s.changed.Unix(); got != 1 {
		t.Errorf("got second %d, want 1", got)
	}
}

func TestUnreadableDataStopsTheStateMachine(t *testing.T) {
	for name, feed := range map[string]func(*stateMachine){
		"entry":    func(m *stateMachine) { m.Apply(&raft.Log{Data: []byte("short")}) },
		"snapshot": func(m *stateMachine) { _ = m.Restore(io.NopCloser(strings.NewReader("damaged"))) },
	} {
		m := &stateMachine{contents: memkv.New(), store: new(raftstore.Store)}
		m.running, m.fail = context.WithCancelCause(t.Context())
		feed(m)
		if _, err := m.Snapshot(); err == nil {
			t.Errorf("after an unreadable %s, got a snapshot, want an error", name)
		}
	}
}

func TestJournalIsNotifiedOnlyOfItsOwnCommits(t *testing.T) {
	for _, c := range []struct {
		engineTerm, entryTerm uint64
		want                  int
	}{{3, 3, 1}, {2, 3, 0}, {2, 2, 0}} {
		m := &stateMachine{contents: memkv.New(), running: t.Context(), journal: &journal{term: 3, committed: make(chan *state, 1)}}
		m.Apply(&raft.Log{Term: c.entryTerm, Data: encodeEntry(c.engineTerm, nil)})
		if got := len(m.journal.committed); got != c.want {
			t.Errorf("a commit of term %d, stored in term %d: got %d notices in term 3, want %d", c.engineTerm, c.entryTerm, got, c.want)
		}
	}
}

func TestOneClockThatJumpedAheadExpiresNothing(t *testing.T) {
	self := &report{Voter: "a/1", Idle: 3 * time.Hour}
	v := &view{self: self, reports: map[string]*report{"a": self, "b": {Voter: "b/1", Idle: time.Second}, "c": {Voter: "c/1"}}}
	j := journal{latest: &state{changed: time.Now().Add(-self.Idle)}, maxIdle: v.shortestIdle()}
	if _, idle := j.Load(); idle != time.Second {
		t.Errorf("the outbox's clock advances by %v, want 1s", idle)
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
			t.Errorf("got change %+v, want none or one for b, and a state for b", c)
		}
	})
}
