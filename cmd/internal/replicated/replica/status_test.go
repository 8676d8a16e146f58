package replica

import (
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
)

func TestRedirectExplainsWhyThereIsNoLeader(t *testing.T) {
	const (
		electing   = "its servers have not elected a leader yet"
		noMajority = "it has no leader, which requires a majority of its servers"
		noOutbox   = "no running server has the outbox, and creating it requires all of them"
	)
	inLab(t, func(t *testing.T, l *lab) {
		explain := func(v *view) string {
			s := serverSeeing(v)
			s.cfg.Cluster = l.Node("web").Cluster
			leader, reason, remedy := s.Redirect()
			return fmt.Sprintf("%s|%s|%s", leader, reason, strings.Join(strings.Fields(remedy)[:2], " "))
		}
		checkDecisions(t, explain,
			when("b|its leader, b, did not respond to this agent|check that", "b serves"),
			when("|"+electing+"|try again,", "b leads later"),
			when("|"+electing+"|try again,", "a is empty", "b is empty", "c is empty"),
			when("|"+electing+" (missing: b)|try again,", "b is down"),
			when("|"+electing+" (b: a fault)|fix b", "b has stopped"),
			when("|"+electing+" (b has --outbox-at b,c,d)|give all", "b has another list"),
			when("|"+electing+" (a has no copy of the outbox)|try again,", "a is empty"),
			when("|"+noMajority+" (missing: b, c)|start the", "b is down", "c is down"),
			when("|"+noMajority+" (missing: b; c has no copy of the outbox)|start the", "b is down", "c is empty"),
			when("|"+noOutbox+" (missing: b)|start the", "a is empty", "b is down", "c is empty"),
			when("|"+noOutbox+" (missing: b)|start the", "a can import", "b is down", "c is empty"),
			when("|"+noOutbox+" (b has --outbox-at b)|give all", "a is empty", "b is a single host", "c is empty"),
		)
	})
}

func TestStatusNamesOnlyALeaderThatServes(t *testing.T) {
	checkDecisions(t, func(v *view) string { return serverSeeing(v).Status().Leader },
		when("b", "b serves"),
		when("", "b leads later"),
		when("", "no leader"),
	)
}

func TestGenerationIsThatOfTheOpenStore(t *testing.T) {
	s := serverSeeing(healthyView())
	for store, want := range map[*raftstore.Store]int64{nil: 0, storeWithSnapshot(t, t.TempDir(), "a"): testLineage.Generation} {
		s.local.store = store
		if got := s.Generation(); got != want {
			t.Errorf("got %d, want %d", got, want)
		}
	}
}
