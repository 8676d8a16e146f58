package outbox

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

func testMember(t *testing.T, w *network) *groupMember {
	node := w.node("w1")
	b, err := OpenInbox("", node, node, HandlerFunc(func(context.Context, *Tx, Message) error { return nil }), InboxConfig{Logger: silent, maxStreams: 16})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return newGroupMember(b, nil, 0)
}

func stateAt(t *testing.T, m *groupMember, from string, j codec.OutboxJob) codec.AttemptState {
	t.Helper()
	query, _ := j.Append(nil)
	reply, err := m.answerQuery(t.Context(), from, query)
	result, unreadable := codec.ParseOutboxResult(reply)
	if err != nil || unreadable != nil {
		t.Fatal(err, unreadable)
	}
	return result.State
}

func TestQueryOvertakesItsJob(t *testing.T) {
	w := newNetwork()
	m := testMember(t, w)
	job := codec.OutboxJob{ID: [16]byte{1}, Attempt: 7}
	if state := stateAt(t, m, "front", job); state != codec.AttemptNotBegun || m.begin("front", &job) {
		t.Errorf("the state is %d, or the job began after all", state)
	}
	if !m.begin("other", &job) {
		t.Error("one sender's query closed the attempt of another")
	}
	w.policy = func(string, string) bool { return false }
	query, _ := job.Append(nil)
	if _, err := m.answerQuery(t.Context(), "front", query); !errors.Is(err, errForbidden) {
		t.Errorf("against the policy: %v", err)
	}
}

func TestReceiptsAreEvictedFromTheSenderWithTheMost(t *testing.T) {
	m := testMember(t, newNetwork())
	handle := func(from string, id byte) {
		m.handle(t.Context(), from, &codec.OutboxJob{ID: [16]byte{id}, Item: &codec.OutboxItem{}})
	}
	handle("quiet", 0)
	for id := range byte(40) {
		handle("flood", id)
	}
	handle("quiet", 0)
	if s := m.Stats(); Receipts(m.Inbox) != 16 || s.Handled != 41 || s.Forgotten != 25 {
		t.Errorf("%d receipts, %+v", Receipts(m.Inbox), s)
	}
	if stateAt(t, m, "quiet", codec.OutboxJob{}) != codec.AttemptHandled || stateAt(t, m, "flood", codec.OutboxJob{}) == codec.AttemptNotBegun {
		t.Error("a handled message is reported as unhandled")
	}
	if state := stateAt(t, m, "quiet", codec.OutboxJob{ID: [16]byte{1}, Attempt: 1}); state != codec.AttemptNotBegun {
		t.Errorf("a job that never arrived has state %d", state)
	}
}

func TestResultsAreEvictedFromTheSenderWithTheMost(t *testing.T) {
	m := testMember(t, newNetwork())
	fail := func(from string, attempt uint64) {
		job := &codec.OutboxJob{Attempt: attempt}
		m.begin(from, job)
		m.end(from, job, codec.OutboxResult{State: codec.AttemptFailed})
	}
	fail("quiet", 0)
	for attempt := range uint64(maxResults + 1) {
		fail("flood", attempt)
	}
	for key, want := range map[attemptKey]codec.AttemptState{
		{"quiet", 0}:          codec.AttemptFailed,
		{"quiet", 1}:          codec.AttemptNotBegun,
		{"new", 0}:            codec.AttemptNotBegun,
		{"flood", 0}:          codec.AttemptLost,
		{"flood", maxResults}: codec.AttemptFailed,
	} {
		if got := stateAt(t, m, key.from, codec.OutboxJob{Attempt: key.attempt}); got != want {
			t.Errorf("%v has state %d, want %d", key, got, want)
		}
	}
	if len(m.results) != maxResults {
		t.Errorf("%d results", len(m.results))
	}
}

// olderPeers is a Sender whose peers do not read headers.
type olderPeers struct{ fakeNode }

func (olderPeers) ReadsHeaders(context.Context, string) (bool, error) { return false, nil }

func TestOlderReceiversGetNoHeaders(t *testing.T) {
	w := newNetwork()
	w.node("old").inbox(t, "", func(_ context.Context, _ *Tx, m Message) error {
		if !m.Headers.IsZero() || string(m.Body) != "body" {
			t.Errorf("%+v", m)
		}
		return nil
	})
	o, err := Open(t.TempDir(), olderPeers{w.node("new")}, w.node("new"), Config{Logger: silent, noSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	headers, _ := codec.NewHeaders("a", "b")
	if _, err := o.Put(codec.WithHeaders(t.Context(), headers), "old", "", []byte("body"), Options{}); err != nil {
		t.Fatal(err)
	}
	flush(t, o)
}
