package once

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// keyedCall is a message with an idempotency key.
type keyedCall struct {
	from, key, topic string
	isScoped         bool // the sender's agent binds the key to the topic
}

// keyedRecord is the model of a message that has reached its handler.
type keyedRecord struct {
	keyedCall
	real     *Keyed
	finished time.Time // zero while the handler runs
}

type keysMachine struct {
	keys    Keys
	records []*keyedRecord
}

// original returns the record that a call repeats, or nil. A key spans topics only if neither call is scoped.
func (m *keysMachine) original(c keyedCall) (found *keyedRecord) {
	for _, r := range m.records {
		switch {
		case r.from != c.from || r.key != c.key:
		case r.topic == c.topic:
			return r
		case !r.isScoped && !c.isScoped:
			found = r
		}
	}
	return found
}

func (m *keysMachine) begin(t *rapid.T) {
	c := keyedCall{
		from:     rapid.SampledFrom([]string{"node1", "node2"}).Draw(t, "from"),
		key:      rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "key"),
		topic:    rapid.SampledFrom([]string{"x", "y"}).Draw(t, "topic"),
		isScoped: rapid.Bool().Draw(t, "scoped"),
	}
	content, key := ContentOf(&wirefmt.Envelope{Kind: codec.KindSend, Topic: c.topic}), c.key
	if c.isScoped {
		key = protocol.BindKey(content.Kind.String(), c.topic, c.key)
	}
	got, isFirst := m.keys.Begin(c.from, key, content)
	isAdmitted := len(m.records) < m.keys.Limit
	switch original := m.original(c); {
	case original != nil:
		if got != original.real || isFirst {
			t.Fatalf("%+v: got %+v (first: %v), want the record of %+v", c, got, isFirst, original.keyedCall)
		}
	case isFirst != isAdmitted || (got != nil) != isAdmitted:
		t.Fatalf("%+v has a new key: got %+v (first: %v), want first = %v", c, got, isFirst, isAdmitted)
	case isFirst:
		if o, _ := m.keys.Read(got); o.Content != content {
			t.Fatalf("got the content %+v, want %+v", o.Content, content)
		}
		m.records = append(m.records, &keyedRecord{keyedCall: c, real: got})
	}
}

func (m *keysMachine) finish(t *rapid.T) {
	running := slices.DeleteFunc(slices.Clone(m.records), func(r *keyedRecord) bool { return !r.finished.IsZero() })
	if len(running) == 0 {
		t.Skip("no handler is running")
	}
	r := running[rapid.IntRange(0, len(running)-1).Draw(t, "handler")]
	rejections := []wirefmt.Status{wirefmt.StatusNoHandler, wirefmt.StatusBusy, wirefmt.StatusClosing}
	statuses := append([]wirefmt.Status{wirefmt.StatusOK, wirefmt.StatusOK, wirefmt.StatusHandlerError}, rejections...)
	body := rapid.SampledFrom([][]byte{nil, {1}, make([]byte, 300), make([]byte, 3000)}).Draw(t, "body")
	a := Answer{rapid.SampledFrom(statuses).Draw(t, "status"), rapid.SampledFrom([]string{"", "text"}).Draw(t, "text"), body}
	_, waiting := m.keys.Read(r.real)
	m.keys.Finish(r.real, a)
	if o, running := m.keys.Read(r.real); !isClosed(waiting) || running != nil || !sameAnswer(o.Answer, a) {
		t.Fatalf("a repeat gets %+v (done: %v), want %+v", o.Answer, isClosed(waiting), a)
	}
	r.finished = time.Now()
	if slices.Contains(rejections, a.Status) {
		m.records = slices.DeleteFunc(m.records, func(other *keyedRecord) bool { return other == r })
	}
}

func (m *keysMachine) wait(*rapid.T) {
	time.Sleep(KeyRetention / 4)
	m.records = slices.DeleteFunc(m.records, func(r *keyedRecord) bool {
		return !r.finished.IsZero() && time.Since(r.finished) >= KeyRetention
	})
}

func (m *keysMachine) checkMemory(t *rapid.T) {
	if got, want := m.keys.Len(), len(m.records); got != want || len(m.keys.byID) != 2*want {
		t.Fatalf("got %d records and %d IDs, want %d and twice that", got, len(m.keys.byID), want)
	}
	want := 0
	for _, r := range m.records {
		cost, _ := replyCost(r.real.value.Answer)
		want += cost
	}
	if m.keys.largeBytes != want {
		t.Fatalf("got %d bytes, want %d", m.keys.largeBytes, want)
	}
}

func TestKeyIsHandledOnceUntilItExpires(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			m := new(keysMachine)
			m.keys.Limit = 6 // too small for a reserve or for keys that never expire
			t.Repeat(map[string]func(*rapid.T){"begin": m.begin, "finish": m.finish, "wait": m.wait, "": m.checkMemory})
		})
	})
}
