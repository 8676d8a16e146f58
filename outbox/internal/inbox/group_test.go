package inbox

import (
	"context"
	"crypto/rand"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

func testMember(t *testing.T, node *fakeNode) *groupMember {
	b := node.open(t, "", func(context.Context, *Tx, Message) error { return nil }, Config{maxStreams: 16})
	b.name = rand.Text() // a unique node name, so that no state is inherited from other tests
	return newGroupMember(b, 0)
}

func stateAt(t *testing.T, m *groupMember, from string, j wirefmt.OutboxJob) wirefmt.AttemptState {
	t.Helper()
	query, _ := j.Append(nil)
	reply, err := m.answerQuery(t.Context(), from, query)
	result, unreadable := wirefmt.ParseOutboxResult(reply)
	if err != nil || unreadable != nil {
		t.Fatal(err, unreadable)
	}
	return result.State
}

// handleBegun handles a job for which m.begin has succeeded, and returns the result as its sender would see it.
func handleBegun(ctx context.Context, m *groupMember, from string, sent *wirefmt.OutboxJob) wirefmt.OutboxResult {
	answered := make(chan wirefmt.OutboxResult, 1)
	j := &job{
		groupMember: m, call: ctx, OutboxJob: *sent,
		src: source{from, from, from}, key: receiptKey(from, sent.ID), attempt: attemptKey{from, sent.Attempt},
	}
	j.answer = func(reply []byte, err error, _ *flush.Batch) {
		result, _ := wirefmt.ParseOutboxResult(reply)
		if err != nil {
			result = wirefmt.OutboxResult{State: wirefmt.AttemptFailed, Text: err.Error()}
		}
		answered <- result
	}
	m.beginCall()
	j.handle()
	return <-answered
}

func TestQueryOvertakesItsJob(t *testing.T) {
	node := new(fakeNode)
	m := testMember(t, node)
	job := wirefmt.OutboxJob{ID: [16]byte{1}, Attempt: 7}
	if state := stateAt(t, m, "front", job); state != wirefmt.AttemptNotBegun || m.begin("front", &job) {
		t.Errorf("state = %d, want AttemptNotBegun, and the job must not start afterwards", state)
	}
	if !m.begin("other", &job) {
		t.Error("one sender's query closed the attempt of another")
	}
	node.forbidsAll = true
	query, _ := job.Append(nil)
	if _, err := m.answerQuery(t.Context(), "front", query); !errors.Is(err, unicast.ErrForbidden) {
		t.Errorf("forbidden query = %v, want ErrForbidden", err)
	}
}

func TestReceiptsAreEvictedFromTheSenderWithTheMost(t *testing.T) {
	m := testMember(t, new(fakeNode))
	handle := func(from string, id byte) {
		job := &wirefmt.OutboxJob{ID: [16]byte{id}, Item: &wirefmt.OutboxItem{}}
		m.begin(from, job)
		handleBegun(t.Context(), m, from, job)
	}
	handle("quiet", 0)
	for id := range byte(40) {
		handle("flood", id)
	}
	handle("quiet", 0)
	if s := m.Stats(); countReceipts(m.Inbox) != 16 || s.Handled != 41 || s.Forgotten != 25 {
		t.Errorf("%d receipts, stats = %+v, want 16, Handled 41 and Forgotten 25", countReceipts(m.Inbox), s)
	}
	if stateAt(t, m, "quiet", wirefmt.OutboxJob{}) != wirefmt.AttemptHandled || stateAt(t, m, "flood", wirefmt.OutboxJob{}) == wirefmt.AttemptNotBegun {
		t.Error("a handled message is reported as unhandled")
	}
	if state := stateAt(t, m, "quiet", wirefmt.OutboxJob{ID: [16]byte{1}, Attempt: 1}); state != wirefmt.AttemptNotBegun {
		t.Errorf("a job that never arrived has state %d, want AttemptNotBegun", state)
	}
}

func TestResultsAreEvictedFromTheSenderWithTheMost(t *testing.T) {
	m := testMember(t, new(fakeNode))
	fail := func(from string, attempt uint64) {
		job := &wirefmt.OutboxJob{Attempt: attempt}
		m.begin(from, job)
		m.end(from, job, wirefmt.OutboxResult{State: wirefmt.AttemptFailed})
	}
	fail("quiet", 0)
	for attempt := range uint64(maxResults + 1) {
		fail("flood", attempt)
	}
	for key, want := range map[attemptKey]wirefmt.AttemptState{
		{"quiet", 0}:          wirefmt.AttemptFailed,
		{"quiet", 1}:          wirefmt.AttemptNotBegun,
		{"new", 0}:            wirefmt.AttemptNotBegun,
		{"flood", 0}:          wirefmt.AttemptLost,
		{"flood", maxResults}: wirefmt.AttemptFailed,
	} {
		if got := stateAt(t, m, key.from, wirefmt.OutboxJob{Attempt: key.attempt}); got != want {
			t.Errorf("%v has state %d, want %d", key, got, want)
		}
	}
	if len(m.results) != maxResults {
		t.Errorf("got %d results, want %d", len(m.results), maxResults)
	}
}

func countReceipts(b *Inbox) (n int) {
	_ = b.View(func(tx *Tx) error {
		for k := range tx.Range(receiptBucket, nil) {
			if string(k) != receiptCount {
				n++
			}
		}
		return nil
	})
	return n
}

// A deposed leader can send a job long after its successor has closed the attempt. The job must not start.
func TestFailuresDoNotEvictAClosedAttempt(t *testing.T) {
	m := testMember(t, new(fakeNode))
	late := wirefmt.OutboxJob{ID: [16]byte{1}, Attempt: 1 << 60}
	stateAt(t, m, "front", late)
	for attempt := range uint64(maxResults) {
		job := &wirefmt.OutboxJob{Attempt: attempt}
		m.begin("front", job)
		m.end("front", job, wirefmt.OutboxResult{State: wirefmt.AttemptFailed})
	}
	if m.begin("front", &late) {
		t.Error("the job started although its sender was told that it never would")
	}
}

// A sender may repeat a query after the receipt was evicted. The job must not be reported as never started.
func TestRepeatedQueryAfterTheReceiptWasEvicted(t *testing.T) {
	m := testMember(t, new(fakeNode))
	for id := range byte(40) {
		job := &wirefmt.OutboxJob{ID: [16]byte{id}, Attempt: uint64(id), Item: &wirefmt.OutboxItem{}}
		m.begin("front", job)
		handleBegun(t.Context(), m, "front", job)
		if stateAt(t, m, "front", wirefmt.OutboxJob{}) == wirefmt.AttemptNotBegun {
			t.Fatalf("after %d more jobs, a handled job is reported as never started", id)
		}
	}
}
