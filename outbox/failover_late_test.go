package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// manualWorker is a worker named w1 whose Inbox the test opens directly.
type manualWorker struct {
	*servers
	node  *cluster.Node
	mail  *unicast.Messenger
	inbox *outbox.Inbox
}

func (s *servers) startManualWorker() *manualWorker {
	n := s.Start(s.config("w1"))
	w := &manualWorker{servers: s, node: n.Cluster, mail: n.Mail}
	w.openInbox()
	if err := n.Enter("workers"); err != nil {
		s.t.Fatal(err)
	}
	time.Sleep(2 * time.Second)
	return w
}

func (w *manualWorker) openInbox() {
	w.t.Helper()
	handle := func(_ context.Context, _ *outbox.Tx, m outbox.Message) error {
		w.noteRun("w1", unicast.Message{Body: m.Body})
		return nil
	}
	inbox, err := outbox.OpenInbox("", w.mail, w.node, outbox.HandlerFunc(handle), outbox.InboxConfig{Concurrent: true})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { inbox.Close() })
	w.inbox = inbox
}

func (w *manualWorker) reopenInbox() {
	w.inbox.Close()
	w.openInbox()
}

// closeManyAttempts queries the results of unsent attempts, which closes them. It closes more than the worker can
// remember individually.
func (w *manualWorker) closeManyAttempts() {
	w.t.Helper()
	header := delivery.SharedHeader{Sender: protocol.SharedSender}
	for range 4097 {
		query := wirefmt.OutboxJob{Attempt: outbox.NextAttempt(w.front), Instance: w.node.Instance()}
		body, _ := query.Append(header.Append(nil))
		if _, err := friend.Of(w.Node(w.leader()).Mail).RequestReserved(w.t.Context(), "w1", protocol.TopicOutboxResult, body); err != nil {
			w.t.Fatal(err)
		}
	}
}

func TestClosedAttemptStaysClosed(t *testing.T) {
	for name, forget := range map[string]func(*manualWorker){
		"many closed attempts": (*manualWorker).closeManyAttempts,
		"reopened inbox":       (*manualWorker).reopenInbox,
	} {
		t.Run(name, func(t *testing.T) {
			onServers(t, func(t *testing.T, s *servers) {
				id := s.store("once", outbox.Options{Once: true})
				thaw := s.log.StallNext() // stalls the commit of the assignment
				defer thaw()
				w := s.startManualWorker()
				s.elect()
				s.expectAfter(time.Second, id, outbox.JobDone)
				s.expectAfter(time.Second, s.store("deletes the receipt", outbox.Options{}), outbox.JobDone)
				forget(w)
				thaw()
				s.expectAfter(10*time.Second, s.store("new", outbox.Options{Once: true}), outbox.JobDone)
				if runs := len(s.ran("once")); runs != 1 {
					t.Errorf("the job ran %d times, want once", runs)
				}
			})
		})
	}
}

func TestCurrentLeaderReassignsAnOvertakenJob(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		id := s.store("once", outbox.Options{Once: true})
		thaw := s.log.StallNext() // stalls the commit of the assignment
		defer thaw()
		s.startManualWorker().closeManyAttempts()
		thaw()
		if job := s.expectAfter(5*time.Second, id, outbox.JobDone); job.Attempts != 0 {
			t.Errorf("the rejection used an attempt: %+v", job)
		}
		s.expectRuns(1)
	})
}

func TestEachLeaderNumbersItsAttemptsConsecutively(t *testing.T) {
	onServers(t, func(t *testing.T, s *servers) {
		first, second := outbox.NextAttempt(s.front), outbox.NextAttempt(s.front)
		s.elect()
		if successor := outbox.NextAttempt(s.front); second != first+1 || successor == first {
			t.Errorf("got %d and %d, and %d from the next leader, want two consecutive numbers and a different one", first, second, successor)
		}
	})
}
