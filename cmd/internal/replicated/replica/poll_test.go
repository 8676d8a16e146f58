package replica

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/unicast"
	"pgregory.net/rapid"
)

// startFakeServer starts a node that answers every poll with the same report.
func (l *lab) startFakeServer(name string, report any) {
	node := l.Start(parley.Config{Name: name, Logger: silent})
	l.must(friend.Of(node.Mail).Reserve(protocol.TopicReplica, func(context.Context, string, []byte) ([]byte, error) { return json.Marshal(report) }))
}

func TestNewerPollIsRefused(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		if _, err := l.servers["a"].answerPoll(t.Context(), "b", []byte(`{"version":2}`)); !errors.Is(err, errNewerPoll) {
			t.Errorf("newer request: got %v, want errNewerPoll", err)
		}
		_, err := l.servers["a"].answerPoll(t.Context(), "b", []byte(`{}`))
		l.must(err)

		l.stop("c")
		l.startFakeServer("c", map[string]any{"version": 2, "servers": "of another type"})
		l.wantProblem("a", "c, which runs a newer version")
		l.put(1)
	})
}

func TestPollSizeIsLimited(t *testing.T) {
	for size, wantError := range map[int]bool{64 << 10: false, 64<<10 + 1: true} {
		if err := decodePoll([]byte("{}"+strings.Repeat(" ", size-2)), new(report)); (err != nil) != wantError {
			t.Errorf("%d bytes: got %v, want an error: %v", size, err, wantError)
		}
	}
}

func TestOnlyServersLearnTheOutboxIDAndOnlyItsHoldersCanFence(t *testing.T) {
	store := storeWithSnapshot(t, t.TempDir(), "a")
	for _, from := range []string{"b", "outsider"} {
		for _, id := range []string{"", "guess", testLineage.ID} {
			for _, generation := range []int64{testLineage.Generation, testLineage.Generation + 1} {
				s, lineage := serverSeeing(healthyView()), raftstore.Lineage{ID: id, Generation: generation}
				s.local.store, s.peers["b"].witnessed.Records = store, 7
				request, err := json.Marshal(pollRequest{Lineage: lineage})
				must(t, err)
				reply, err := s.answerPoll(t.Context(), from, request)
				must(t, err)

				knowsID := id == testLineage.ID
				if got, want := strings.Contains(string(reply), `"`+testLineage.ID+`"`), knowsID || from == "b"; got != want {
					t.Errorf("%s with %+v: got the reply %s, want the ID in it: %v", from, lineage, reply, want)
				}
				if got, want := strings.Contains(string(reply), `"records":7`), from == "b"; got != want {
					t.Errorf("%s with %+v: got the reply %s, want the records of b in it: %v", from, lineage, reply, want)
				}
				if _, got := s.supersededBy(s.view()); got != (knowsID && generation > testLineage.Generation) {
					t.Errorf("%s with %+v: got fenced %v, want %v", from, lineage, got, !got)
				}
			}
		}
	}

	reply, err := serverSeeing(healthyView()).answerPoll(t.Context(), "outsider", []byte("{}"))
	if want := `{"version":1,"servers":["a","b","c"],"opening":true}`; string(reply) != want {
		t.Errorf("from a server without files, got %s and %v, want %s", reply, err, want)
	}
}

func TestPollIsDeclinedOnlyByARunningNodeWithoutAServer(t *testing.T) {
	for err, want := range map[error]bool{
		&unicast.Error{Outcome: unicast.NotDelivered, Err: unicast.ErrNoListener}:        true,
		&unicast.Error{Outcome: unicast.NotDelivered, Err: cluster.ErrNoService}:         true,
		&unicast.Error{Outcome: unicast.HandlerFailed, Err: errors.New("no such topic")}: true,
		&unicast.Error{Outcome: unicast.Unknown, Err: context.DeadlineExceeded}:          false,
		errNewerPoll: false,
	} {
		if got := isDeclined(err); got != want {
			t.Errorf("%v: got %v, want %v", err, got, want)
		}
	}
}

func TestLagIsMeasuredAgainstTheLeadersPositionOfASecondAgo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p progress
		for step, c := range []struct {
			after      time.Duration
			generation int64
			leader     uint64
			wantLag    uint64 // of a follower at 10
		}{
			{0, 1, 20, 0}, {time.Second - 1, 1, 25, 0}, {1, 1, 30, 10}, {time.Second, 1, 40, 20},
			{0, 2, 5, 0}, {time.Second, 2, 50, 0}, {time.Second, 2, 60, 40},
		} {
			time.Sleep(c.after)
			lineage := raftstore.Lineage{Generation: c.generation}
			follower := &report{Voter: "b/1", Leader: "a/1", Lineage: lineage, Applied: 10}
			p.observe(follower)
			p.observe(&report{Voter: "a/1", Leader: "a/1", Lineage: lineage, Applied: c.leader})
			if got, other := p.lagOf(follower), p.lagOf(new(report)); got != c.wantLag || other != 0 {
				t.Errorf("step %d: got %d, and %d in another generation, want %d and 0", step, got, other, c.wantLag)
			}
		}
	})
}

func TestWitnessProvesExactlyTheRollbacksThatItHasSeen(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		var w witness
		var seen []report // reports seen from the current disk
		self := report{Voter: "b/0", Run: 1}
		for range 12 {
			switch rapid.SampledFrom([]string{"write", "restart", "new disk", "close"}).Draw(t, "event") {
			case "restart":
				self.Run, self.Records = self.Run+1, rapid.Int64Range(0, self.Records).Draw(t, "remaining records")
			case "new disk":
				self, seen = report{Voter: self.Voter + "0", Run: self.Run + 1}, nil
			case "close":
				w.observe(new(report))
			case "write":
				self.Records += 2
				w.observe(&self)
				seen = append(seen, self)
			}
			found := rapid.Int64Range(0, self.Records).Draw(t, "records at the start of this run")
			want := slices.ContainsFunc(seen, func(r report) bool { return r.Run != self.Run && r.Records > found })
			if got := w.provesRollback(&self, found); got != want {
				t.Fatalf("with %+v: got %v, want %v", w, got, want)
			}
		}
	})
}

func TestSingleHostIsClaimedWhileAnOutboxPollsIt(t *testing.T) {
	inLab(t, func(t *testing.T, l *lab) {
		host := new(SingleHost)
		l.must(host.AnswerPolls(l.Start(parley.Config{Name: "host", Logger: silent}).Mail, "host"))
		poller := &Server{cfg: Config{Mail: l.Node("web").Mail, Timeout: time.Second}}
		for _, lineage := range []raftstore.Lineage{{}, testLineage} {
			_, err := poller.poll(t.Context(), "host", pollRequest{Lineage: lineage})
			l.must(err)
			time.Sleep(4 * time.Second)
			if got, want := host.IsClaimed(), lineage.ID != ""; got != want {
				t.Errorf("4 s after a poll with %+v: got %v, want %v", lineage, got, want)
			}
		}
		if time.Sleep(time.Second); host.IsClaimed() {
			t.Error("got a claim 5 s after the last poll, want none")
		}
	})
}
