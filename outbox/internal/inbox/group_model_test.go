package inbox

import (
	"crypto/rand"
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"pgregory.net/rapid"
)

type jobKey struct {
	from string
	id   byte
}

// jobMachine delivers job attempts and result queries in any order.
type jobMachine struct {
	*journalInbox
	member  *groupMember
	handled map[jobKey]bool
	results map[attemptKey]wirefmt.AttemptState // attempts that failed or that a query closed
}

// drawAttempt returns one of the few attempts of a job, so that repetitions are frequent.
func drawAttempt(t *rapid.T) (jobKey, *wirefmt.OutboxJob) {
	key := jobKey{rapid.SampledFrom([]string{"a", "b"}).Draw(t, "sender"), rapid.ByteRange(0, 3).Draw(t, "job")}
	item := message(fmt.Sprint(key))
	return key, &wirefmt.OutboxJob{ID: [16]byte{key.id}, Attempt: 10*uint64(key.id) + rapid.Uint64Range(1, 3).Draw(t, "attempt"), Item: &item}
}

func (m *jobMachine) deliver(t *rapid.T) {
	key, job := drawAttempt(t)
	attempt := attemptKey{key.from, job.Attempt}
	m.failOn = rapid.SampledFrom([]string{"", string(job.Item.Body)}).Draw(t, "fail on")
	_, isOver := m.results[attempt]
	if got := m.member.begin(key.from, job); got == isOver {
		t.Fatalf("%v: got started = %v, want %v", attempt, got, !isOver)
	}
	if isOver {
		return
	}
	if concurrent := (wirefmt.OutboxJob{ID: job.ID}); m.member.begin(key.from, &concurrent) {
		t.Fatalf("%v: got a second attempt while one runs, want none", key)
	}
	result := handleBegun(t.Context(), m.member, key.from, job)

	want := wirefmt.AttemptHandled
	switch {
	case m.handled[key]:
		want = wirefmt.AttemptPending // the sender then queries the result
	case m.failOn != "":
		want, m.results[attempt] = wirefmt.AttemptFailed, wirefmt.AttemptFailed
	default:
		m.handled[key], m.wantEffects = true, append(m.wantEffects, string(job.Item.Body))
	}
	if result.State != want {
		t.Fatalf("%v: got %+v, want the state %v", attempt, result, want)
	}
}

func (m *jobMachine) query(t *rapid.T) {
	key, job := drawAttempt(t)
	attempt := attemptKey{key.from, job.Attempt}
	if _, isOver := m.results[attempt]; !isOver {
		m.results[attempt] = wirefmt.AttemptNotBegun
	}
	want := m.results[attempt]
	if m.handled[key] {
		want = wirefmt.AttemptHandled
	}
	request, _ := (&wirefmt.OutboxJob{ID: job.ID, Attempt: job.Attempt}).Append(nil)
	answer, err := m.member.answerQuery(t.Context(), key.from, request)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := wirefmt.ParseOutboxResult(answer); err != nil || got.State != want {
		t.Fatalf("%v: got %+v and %v, want the state %v", attempt, got, err, want)
	}
}

// start simulates a restart of the node, which keeps receipts but forgets unsuccessful attempts.
func (m *jobMachine) start() {
	m.name = rand.Text()
	m.member, m.results = newGroupMember(m.Inbox, 0), make(map[attemptKey]wirefmt.AttemptState)
}

func TestJobTakesEffectOnceAndQueriesReportTheTruth(t *testing.T) {
	checkJournalInbox(t, func(t *rapid.T, b *journalInbox) {
		m := &jobMachine{journalInbox: b, handled: make(map[jobKey]bool)}
		m.start()
		for range 20 {
			switch rapid.SampledFrom([]string{"deliver", "query", "deliver", "query", "deliver", "restart"}).Draw(t, "action") {
			case "deliver":
				m.deliver(t)
			case "query":
				m.query(t)
			case "restart":
				b.restart(t)
				m.start()
			}
			b.compareEffects(t)
		}
	})
}
