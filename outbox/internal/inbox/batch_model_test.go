package inbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"pgregory.net/rapid"
)

// journalInbox is a restartable Inbox with the effects that the model expects.
type journalInbox struct {
	*Inbox
	dir         string
	failOn      string // the handler fails for this body, after it has written its effect
	wantEffects []string
}

func (b *journalInbox) restart(t *rapid.T) {
	if b.Inbox != nil {
		b.Close()
	}
	handler := func(ctx context.Context, tx *Tx, m Message) error {
		if err := journal(ctx, tx, m); err != nil || string(m.Body) != b.failOn {
			return err
		}
		return errors.New("the handler has failed")
	}
	node := new(fakeNode)
	inbox, err := Open(b.dir, node, node, handler, Config{
		HandleTimeout: time.Hour, GroupTimeout: time.Hour, MaxWaiting: 1 << 20, NoSync: true,
		Logger: slog.New(slog.DiscardHandler), WrapError: unwrapped,
	})
	if err != nil {
		t.Fatal(err)
	}
	b.Inbox = inbox
}

func (b *journalInbox) compareEffects(t *rapid.T) {
	var got []string
	err := b.View(func(tx *Tx) error {
		for _, body := range tx.Range("journal", nil) {
			got = append(got, string(body))
		}
		return nil
	})
	if err != nil || !slices.Equal(got, b.wantEffects) {
		t.Fatalf("got the effects %q and %v, want %q", got, err, b.wantEffects)
	}
}

// checkJournalInbox runs prop in simulated time, with a new inbox for each case.
func checkJournalInbox(t *testing.T, prop func(*rapid.T, *journalInbox)) {
	root := t.TempDir()
	property.Check(t, testwait.Size(40, 400), func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			dir, err := os.MkdirTemp(root, "")
			if err != nil {
				t.Fatal(err)
			}
			b := &journalInbox{dir: dir}
			b.restart(t)
			defer func() { b.Close() }()
			prop(t, b)
		})
	})
}

// A streamModel records the outcome of each sequence number of a stream.
type streamModel struct {
	from    string
	id      wirefmt.OutboxStream
	last    uint64
	skipped []uint64
}

func (s *streamModel) body(seq uint64) string { return fmt.Sprint(s.from, "/", s.id[0], "/", seq) }

// drawBatch returns a batch that repeats earlier items, continues the stream, or leaves a gap.
func (s *streamModel) drawBatch(t *rapid.T) wirefmt.OutboxBatch {
	first := uint64(max(1, int(s.last)+1-rapid.IntRange(-1, 5).Draw(t, "repeated items")))
	batch, seq := wirefmt.OutboxBatch{Stream: s.id, Acked: first - 1, First: first}, first
	for _, skip := range rapid.SliceOfN(rapid.SampledFrom([]uint64{0, 0, 0, 1, 3}), 1, 5).Draw(t, "items") {
		item := message(s.body(seq))
		if skip > 0 {
			item = wirefmt.OutboxItem{Skip: skip, Reason: wirefmt.SkipGone}
		}
		batch.Items, seq = append(batch.Items, item), seq+max(skip, 1)
	}
	return batch
}

// apply updates the model with a batch, and returns the expected verdict and effects.
func (s *streamModel) apply(batch wirefmt.OutboxBatch, failOn string) (_ wirefmt.OutboxVerdict, effects []string) {
	if batch.First > s.last+1 {
		return wirefmt.OutboxGap, nil
	}
	seq := batch.Acked
	for _, item := range batch.Items {
		for range max(item.Skip, 1) {
			seq++
			switch {
			case seq <= s.last:
			case item.Skip > 0:
				s.skipped = append(s.skipped, seq)
			case s.body(seq) == failOn:
				return wirefmt.OutboxFailed, effects
			default:
				effects = append(effects, s.body(seq))
			}
			s.last = max(s.last, seq)
		}
	}
	return wirefmt.OutboxTaken, effects
}

func (s *streamModel) deliver(t *rapid.T, b *journalInbox) {
	batch := s.drawBatch(t)
	b.failOn = s.body(s.last + rapid.SampledFrom([]uint64{0, 0, 1, 2}).Draw(t, "failing item"))
	request, err := batch.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := b.Accept(t.Context(), s.from, request)
	if err != nil {
		t.Fatal(err)
	}
	got, err := wirefmt.ParseOutboxReply(answer)
	verdict, effects := s.apply(batch, b.failOn)
	b.wantEffects = append(b.wantEffects, effects...)
	if err != nil || got.Verdict != verdict || got.Last != s.last {
		t.Fatalf("got %+v and %v, want the verdict %v after item %d", got, err, verdict, s.last)
	}
	var skipped []uint64
	for _, r := range got.Skipped {
		for seq := r.From; seq <= r.To; seq++ {
			skipped = append(skipped, seq)
		}
	}
	if unknown, _ := slices.BinarySearch(s.skipped, batch.First); !slices.Equal(skipped, s.skipped[unknown:]) {
		t.Fatalf("got the skipped items %v, want %v", skipped, s.skipped[unknown:])
	}
}

func TestEachMessageOfAStreamTakesEffectOnceAndInOrder(t *testing.T) {
	checkJournalInbox(t, func(t *rapid.T, b *journalInbox) {
		streams := []*streamModel{{from: "a", id: [16]byte{1}}, {from: "a", id: [16]byte{2}}, {from: "b", id: [16]byte{1}}}
		for range 20 { // few enough that the watermark keeps all skipped ranges
			if rapid.IntRange(0, 9).Draw(t, "restart") == 9 {
				b.restart(t)
			}
			streams[rapid.IntRange(0, len(streams)-1).Draw(t, "stream")].deliver(t, b)
			b.compareEffects(t)
		}
	})
}
