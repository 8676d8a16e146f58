package once

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// keyedCall is a message with an idempotency key.
type keyedCall struct {
	from, key, topic string
	isScoped         bool // the sender's agent binds the key to the topic
}

// keyedRecord is the model of a message that has reached its handler.
type keyedRecord struct {
	keyedCall
	real *Keyed
	used time.Time
	size int // 0 while the handler runs
}

type keysMachine struct {
	keys    Keys
	records []*keyedRecord
	buffer  []byte // shared by all answers, of which only the capacity counts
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
	content, key := ContentOf(&codec.Envelope{Kind: codec.KindSend, Topic: c.topic}), c.key
	if c.isScoped {
		key = protocol.BindKey(content.Kind.String(), c.topic, c.key)
	}
	isAdmitted := rapid.IntRange(0, 5).Draw(t, "admission") < 5
	got, isFirst := m.keys.BeginIf(c.from, key, content, func() bool { return isAdmitted })
	switch original := m.original(c); {
	case original != nil:
		if got != original.real || isFirst {
			t.Fatalf("%+v: got %+v (first: %v), want the record of %+v", c, got, isFirst, original.keyedCall)
		}
		original.used = time.Now()
	case isFirst != isAdmitted || (got != nil) != isAdmitted:
		t.Fatalf("%+v has a new key: got %+v (first: %v), want first = %v", c, got, isFirst, isAdmitted)
	case isFirst:
		if got.Content != content {
			t.Fatalf("got the content %+v, want %+v", got.Content, content)
		}
		m.records = append(m.records, &keyedRecord{keyedCall: c, real: got})
	}
}

func (m *keysMachine) finish(t *rapid.T) {
	running := slices.DeleteFunc(slices.Clone(m.records), func(r *keyedRecord) bool { return r.size > 0 })
	if len(running) == 0 {
		t.Skip("no handler is running")
	}
	r := running[rapid.IntRange(0, len(running)-1).Draw(t, "handler")]
	rejections := []codec.Status{codec.StatusNoHandler, codec.StatusBusy, codec.StatusClosing}
	statuses := append([]codec.Status{codec.StatusOK, codec.StatusOK, codec.StatusHandlerError}, rejections...)
	size := rapid.SampledFrom([]int{len(m.buffer), len(m.buffer) - keyBytes, keptKeyBytes / 10, 0}).Draw(t, "size")
	a := Answer{rapid.SampledFrom(statuses).Draw(t, "status"), rapid.SampledFrom([]string{"", "text"}).Draw(t, "text"), m.buffer[:0:size]}
	m.keys.Finish(r.real, a)
	if !isClosed(r.real.Done) || !sameAnswer(r.real.Answer, a) {
		t.Fatalf("a repeat gets %+v (done: %v), want %+v", r.real.Answer, isClosed(r.real.Done), a)
	}
	if slices.Contains(rejections, a.Status) {
		m.remove(r)
		return
	}
	r.used, r.size = time.Now(), keyBytes+len(a.Text)+size
	m.evict()
}

// evict relies on excess, which has its own model.
func (m *keysMachine) evict() {
	if m.finishedBytes() <= keptKeyBytes {
		return
	}
	finished := slices.DeleteFunc(slices.Clone(m.records), func(r *keyedRecord) bool { return r.size == 0 })
	shareOf := func(r *keyedRecord) share { return share{r.from, r.used, r.size} }
	m.remove(excess(slices.Values(finished), keptKeyBytes-keptKeyBytes/8, shareOf)...)
}

func (m *keysMachine) remove(records ...*keyedRecord) {
	m.records = slices.DeleteFunc(m.records, func(r *keyedRecord) bool { return slices.Contains(records, r) })
}

func (m *keysMachine) finishedBytes() (total int) {
	for _, r := range m.records {
		total += r.size
	}
	return total
}

func (m *keysMachine) checkMemory(t *rapid.T) {
	time.Sleep(time.Second) // gives each action a distinct time
	if got, want := m.keys.bytes, m.finishedBytes(); got != want {
		t.Fatalf("got %d bytes, want %d", got, want)
	}
	if got, want := len(m.keys.known)+len(m.keys.running), len(m.records); got != want || len(m.keys.byBound) != want {
		t.Fatalf("got %d records and %d bound keys, want %d", got, len(m.keys.byBound), want)
	}
}

func TestKeyIsHandledOnceUntilItIsEvicted(t *testing.T) {
	buffer := make([]byte, keptKeyBytes/2)
	property.Check(t, 200, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			m := &keysMachine{buffer: buffer}
			t.Repeat(map[string]func(*rapid.T){"begin": m.begin, "finish": m.finish, "": m.checkMemory})
		})
	})
}
