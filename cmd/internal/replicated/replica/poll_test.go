package replica

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/protocol"
)

// startFakeServer starts a node that answers every poll with the same report.
func (l *lab) startFakeServer(name string, report any) {
	node := l.Start(parley.Config{Name: name, Logger: silent})
	l.must(node.Mail.Reserve(protocol.TopicReplica, func(context.Context, string, []byte) ([]byte, error) { return json.Marshal(report) }))
}

func TestNewerPollIsRefused(t *testing.T) {
	withJobs(t, func(t *testing.T, l *lab) {
		if _, err := l.servers["a"].answerPoll(t.Context(), "b", []byte(`{"version":2}`)); !errors.Is(err, errNewerPoll) {
			t.Errorf("a newer request: %v", err)
		}
		_, err := l.servers["a"].answerPoll(t.Context(), "b", []byte(`{}`))
		l.must(err)

		l.stop("c")
		l.startFakeServer("c", map[string]any{"version": 2, "servers": "of another type"})
		l.wantProblem("a", "c, which runs a newer version")
		l.put(1)
	})
}
