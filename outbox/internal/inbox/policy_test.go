package inbox

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

func TestPolicyAppliesToMessagesAndJobs(t *testing.T) {
	for _, tc := range []struct {
		name, denied string
		item         wirefmt.OutboxItem
		allowed      bool
	}{
		{"other topic", "outbox other", withResult("", 1), true},
		{"topic", "outbox topic", message(""), false},
		{"request without a result", "request topic", message(""), true},
		{"request with a result", "request topic", withResult("", 1), false},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			r, job := newReceiver(t, journal, Config{}), newJob(1, "")
			r.node.denied, job.Item = []string{tc.denied}, &tc.item
			reply, result := r.send("front", batchAt(1, tc.item)), r.dispatch(groupContext(t), job)
			wantEqual(t, "in the status report", r.node.log.contains("forbidden: front "+tc.denied), !tc.allowed)
			if tc.allowed {
				wantEffects(t, r.Inbox, "", "")
				return
			}
			wantReply(t, reply, wirefmt.OutboxFailed, 0)
			wantRejection(t, result, wirefmt.StatusForbidden)
			wantEqual(t, "matches ErrForbidden", errors.Is(result.err, unicast.ErrForbidden), true)
			wantEqual(t, "forbidden", r.Stats().Forbidden, 2)
			wantEffects(t, r.Inbox)
		})
	}
}

func TestSenderWithoutAnyRightsLeavesNoState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		r.node.denied = []string{"*"}
		got := r.send("front", batchAt(5, skipped(2), message("")))
		wantReply(t, got, wirefmt.OutboxFailed, 6)
		wantEqual(t, "inbox ID", got.value.Inbox, [16]byte{})
		wantRejection(t, r.poll("front", wirefmt.OutboxRun{}), wirefmt.StatusForbidden)
		if s := r.Stats(); s.Streams != 0 || s.Commits != 0 {
			t.Errorf("got %+v, want no stream and no commit", s)
		}
	})
}

func (r receiver) dispatchShared(ctx context.Context, server, origin string, job *wirefmt.OutboxJob) answer[wirefmt.OutboxResult] {
	header := delivery.SharedHeader{Sender: protocol.SharedSender, Origin: origin}.Append(nil)
	return request(ctx, r, protocol.TopicOutboxJob, server, append(header, r.encode(job)...), wirefmt.ParseOutboxResult)
}

func TestSecuredNodeAcceptsSharedJobsOnlyFromServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, succeed, Config{OutboxServers: []string{"listed"}})
		header := delivery.SharedHeader{Sender: protocol.SharedSender, Origin: "origin"}.Append(nil)
		accepts := func(peer string) bool {
			_, _, err := r.cutSource(t.Context(), peer, header)
			return err == nil
		}
		wantEqual(t, "any node without security", accepts("other"), true)
		r.node.id = new(identity.Identity)
		wantEqual(t, "listed server", accepts("listed"), true)
		wantEqual(t, "unlisted server", accepts("added"), false)
		r.SetServerCheck(func(_ context.Context, node string) bool { return node == "added" })
		wantEqual(t, "confirmed server", accepts("added"), true)
		wantRejection(t, r.dispatchShared(t.Context(), "other", "origin", newJob(1, "")), wirefmt.StatusNoHandler)
	})
}

func TestSharedJobRunsOnceWhicheverServerSendsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
			m.Body = []byte(m.From)
			return journal(ctx, tx, m)
		}, Config{})
		group, job := groupContext(t), newJob(1, "")
		wantRejection(t, r.dispatchShared(group, "server1", "", job), wirefmt.StatusForbidden)
		r.node.denied = []string{"outbox topic"}
		wantRejection(t, r.dispatchShared(group, "server1", "origin", job), wirefmt.StatusNoHandler)
		r.node.denied = nil
		job.Instance = 2
		wantRejection(t, r.dispatchShared(group, "server1", "origin", job), wirefmt.StatusBusy)
		job.Instance = 1
		wantState(t, r.dispatchShared(group, "server1", "origin", job), wirefmt.AttemptHandled)
		job.Instance = 0
		wantState(t, r.dispatchShared(group, "server2", "origin", job), wirefmt.AttemptPending)

		fence := r.node.limiter.(*groupMember).fence
		for i := range uint64(maxClosed) {
			fence.close(sharedAttempt(10 + i))
		}
		wantState(t, r.dispatchShared(group, "server1", "origin", newJob(10, "")), wirefmt.AttemptPending)
		fence.close(sharedAttempt(10 + maxClosed))
		wantRejection(t, r.dispatchShared(group, "server1", "origin", newJob(10, "")), wirefmt.StatusBusy)
		wantEffects(t, r.Inbox, "origin")
	})
}
