package inbox

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

var inboxTopics = []string{protocol.TopicOutbox, protocol.TopicOutboxJob, protocol.TopicOutboxResult, protocol.TopicOutboxRun}

func TestMalformedRequestsAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, journal, Config{}), groupContext(t)
		for _, topic := range inboxTopics {
			for _, body := range [][]byte{nil, delivery.SharedHeader{Sender: "unreserved"}.Append(nil)} {
				wantRejection(t, request(group, r, topic, "front", body, wirefmt.ParseOutboxResult), wirefmt.StatusMalformed)
			}
		}
		wantRejection(t, r.dispatch(group, &wirefmt.OutboxJob{}), wirefmt.StatusMalformed)
		wantRejection(t, r.dispatch(t.Context(), newJob(1, "no group")), wirefmt.StatusMalformed)
		wantEqual(t, "malformed", r.Stats().Malformed, 10)
	})
}

func TestCloseReleasesTheMailbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		if second, err := Open("", r.node, r.node, journal, r.node.config(Config{})); err == nil {
			second.Close()
			t.Fatal("a mailbox accepted a second Inbox")
		}
		wantReply(t, r.send("front", batchAt(1, message(""))), wirefmt.OutboxTaken, 1)

		acceptJob := r.node.routes[protocol.TopicOutboxJob]
		wantEqual(t, "Close", r.Close(), nil)
		for _, topic := range inboxTopics {
			wantEqual(t, topic+" is reserved", r.node.routes[topic] != nil, false)
		}
		if r.node.lingerer != nil || r.node.limiter != nil {
			t.Error("the mailbox still refers to the Inbox")
		}
		_, err := acceptJob(groupContext(t), "front", r.encode(newJob(1, "")))
		wantRejection(t, answer[int]{err: err}, wirefmt.StatusClosing)
		wantEqual(t, "View", r.View(nil), store.ErrClosed)
		_, err = r.Forget(t.Context(), "front")
		wantEqual(t, "Forget", err, store.ErrClosed)
	})
}

func TestFileKeepsItsIDAndBelongsToOneNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir := newNode(), t.TempDir()
		idOf := func(dir string) [16]byte {
			r := node.open(t, dir, journal, Config{})
			defer r.Close()
			return r.send("front", batchAt(1)).value.Inbox
		}
		if id := idOf(dir); id != idOf(dir) || id == idOf("") {
			t.Error("want one ID for each file")
		}

		other := newNode()
		if _, err := Open(dir, other, other, journal, other.config(Config{})); !errors.Is(err, store.ErrOtherNode) {
			t.Fatalf("got %v, want %v", err, store.ErrOtherNode)
		}
		r := other.open(t, dir, journal, Config{DisabledStore: func(dir string, cause error, _ *slog.Logger) *store.Store {
			return store.Disabled(dir, &store.DisabledError{Reason: cause.Error()}, unwrapped)
		}})
		wantRejection(t, r.send("front", batchAt(1, message(""))), wirefmt.StatusBusy)
		err := r.View(func(tx *Tx) error {
			for range tx.Range("journal", nil) {
				t.Error("a disabled store has a value")
			}
			return nil
		})
		wantEqual(t, "the View fails", errors.As(err, new(*store.DisabledError)), true)
	})
}

func TestDamagedWatermarkAcceptsNothingAndIsReplacedByANewStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir := newNode(), t.TempDir()
		r := node.open(t, dir, journal, Config{})
		sendBatch(t, r.Inbox, "front", wirefmt.OutboxStream{2}, message("intact"))
		r.overwrite(watermarkBucket, watermarkKey("front", testStream), []byte("damaged"))
		r.Close()

		r = node.open(t, dir, journal, Config{})
		wantReply(t, r.send("front", batchAt(1, message("rejected"))), wirefmt.OutboxDamaged, 0)
		sendBatch(t, r.Inbox, "front", wirefmt.OutboxStream{3}, message("new"))
		sendBatch(t, r.Inbox, "front", wirefmt.OutboxStream{2}, message("intact"))
		wantEffects(t, r.Inbox, "intact", "new")
		if s := r.Stats(); s.Damaged != 1 || s.Forgotten != 1 || s.Streams != 2 {
			t.Errorf("got %+v, want one damaged and forgotten stream, and two others", s)
		}
		wantEqual(t, "sender in the log", node.log.contains("mark of front is damaged"), true)
	})
}

func TestForgetAffectsOnlyOneSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		deliver := func() {
			sendBatch(t, r.Inbox, "node1", wirefmt.OutboxStream{1}, message("a"))
			sendBatch(t, r.Inbox, "node1", wirefmt.OutboxStream{2}, message("b"))
			sendBatch(t, r.Inbox, "node10", wirefmt.OutboxStream{1}, message("c"))
		}
		deliver()
		if n, err := r.Forget(t.Context(), "node1"); n != 2 || err != nil {
			t.Errorf("got %d streams and %v, want 2", n, err)
		}
		wantEqual(t, "streams", r.Usage()[1].Used, 1)
		deliver()
		wantEffects(t, r.Inbox, "a", "b", "c", "a", "b")
	})
}
