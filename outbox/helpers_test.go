package outbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast"
)

// A network is an in-memory cluster whose nodes see every change immediately.
type network struct {
	mu      sync.Mutex
	nodes   map[string]codec.Endpoint
	boxes   map[string]func(ctx context.Context, from string, body []byte) ([]byte, error)
	changed chan struct{}
	last    uint64
	sent    int // number of requests so far

	// fault, if set, is called with each request's number and reports whether the request or its reply is lost.
	fault func(n int) (lose, loseAnswer bool)
	// policy, if set, reports whether a message is allowed.
	policy func(kind, topic string) bool
	// maxBody, if set, is the size limit of a request.
	maxBody int
	// record, if set, is called with the body of each request.
	record func(from, to string, body []byte)
}

var errLost = errors.New("connection lost")

func newNetwork() *network {
	return &network{
		nodes: make(map[string]codec.Endpoint), changed: make(chan struct{}),
		boxes: make(map[string]func(context.Context, string, []byte) ([]byte, error)),
	}
}

type fakeNode struct {
	fakenode.Base
	plainMailbox
	network *network
	name    string
}

func (w *network) node(name string) fakeNode { return fakeNode{network: w, name: name} }

// appear adds the node to the directory as a new instance.
func (r fakeNode) appear() {
	r.network.change(func() {
		r.network.last++
		r.network.nodes[r.name] = codec.Endpoint{URL: "tcp://" + r.name, Instance: r.network.last}
	})
}

func (r fakeNode) vanish() { r.network.change(func() { delete(r.network.nodes, r.name) }) }

func (w *network) change(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
	close(w.changed)
	w.changed = make(chan struct{})
}

func (r fakeNode) Name() string { return r.name }

func (r fakeNode) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(yield func(map[string]codec.Endpoint) bool) {
		for ctx.Err() == nil {
			r.network.mu.Lock()
			set, changed := maps.Clone(r.network.nodes), r.network.changed
			r.network.mu.Unlock()
			if !yield(set) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

func (r fakeNode) Reserve(topic string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	if topic != protocol.TopicOutbox {
		return nil // the fake network delivers only batches
	}
	r.network.mu.Lock()
	defer r.network.mu.Unlock()
	if fn != nil && r.network.boxes[r.name] != nil {
		return errors.New("reserved already")
	}
	r.network.boxes[r.name] = fn
	return nil
}

func (r fakeNode) Allows(_ context.Context, kind, topic string) bool {
	return r.network.policy == nil || r.network.policy(kind, topic)
}

// AllowsSome consults the policy only for "topic", which put uses.
func (r fakeNode) AllowsSome(ctx context.Context, kind string) bool {
	return r.Allows(ctx, kind, "topic")
}

func (r fakeNode) RequestReserved(ctx context.Context, node, topic string, body []byte) ([]byte, error) {
	w := r.network
	w.mu.Lock()
	_, known := w.nodes[node]
	box, fault, keep, most := w.boxes[node], w.fault, w.record, w.maxBody
	w.sent++
	n := w.sent
	w.mu.Unlock()
	if !known || box == nil || topic != protocol.TopicOutbox {
		return nil, fmt.Errorf("nobody takes %s at %s", topic, node)
	}
	if most > 0 && len(body) > most {
		return nil, fmt.Errorf("not sent: %w", &codec.LimitError{What: "body", Size: len(body), Limit: most})
	}
	if keep != nil {
		keep(r.name, node, body)
	}
	lose, loseAnswer := false, false
	if fault != nil {
		lose, loseAnswer = fault(n)
	}
	if lose {
		return nil, errLost
	}
	answer, err := box(ctx, r.name, bytes.Clone(body))
	if loseAnswer {
		return nil, errLost
	}
	return answer, err
}

func (fakeNode) Instance() uint64 { return 1 }

func (r fakeNode) Lookup(node, _ string) (codec.Endpoint, error) {
	r.network.mu.Lock()
	defer r.network.mu.Unlock()
	return r.network.nodes[node], nil
}

func (r fakeNode) Pipeline(_ context.Context, node, _ string) (wiring.Pipeline, error) {
	return &serialPipeline{mail: r, node: node}, nil
}

// plainMailbox has the methods of a Messenger that the fake network does not need, because it has no groups.
type plainMailbox struct{}

func (plainMailbox) Feed(wiring.FeedConfig) wiring.Feed                      { return idleFeed{} }
func (plainMailbox) Favorite(wiring.FeedConfig) (string, int)                { return "", 0 }
func (plainMailbox) ReserveSlots(string, unicast.Limiter, wiring.JobStarter) {}
func (plainMailbox) Slots(_, _ string) *unicast.Slots                        { return nil }
func (plainMailbox) Linger(wiring.Lingerer)                                  {}
func (plainMailbox) RoundTrip(string) time.Duration                          { return 0 }
func (plainMailbox) LastProgress(string) time.Time                           { return time.Time{} }
func (plainMailbox) MaxReserved() int                                        { return wirefmt.MaxBody }
func (plainMailbox) Budget() *budget.Budget                                  { return budget.New(64 * batchBytes) }
func (plainMailbox) NoteForbidden(_, _, _ string)                            {}
func (plainMailbox) Failing() *failing.Table                                 { return nil }

// An idleFeed never finds a member.
type idleFeed struct{}

func (idleFeed) Offer(_, _ int) int { return 0 }
func (idleFeed) Why() error         { return errors.New("the fake network has no groups") }
func (idleFeed) Close()             {}

// A serialPipeline sends one batch at a time. Calls of the methods that it omits panic.
type serialPipeline struct {
	wiring.Pipeline
	mail messenger
	node string

	answer []byte
	err    error
}

func (*serialPipeline) AwaitLink(context.Context, int) {}
func (*serialPipeline) HasRoom() bool                  { return false }
func (*serialPipeline) BatchSize() int                 { return batchBytes }
func (*serialPipeline) Close()                         {}
func (p *serialPipeline) Receive() ([]byte, error)     { return p.answer, p.err }

func (p *serialPipeline) Send(ctx context.Context, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, delivery.AttemptTimeout)
	defer cancel()
	p.answer, p.err = p.mail.RequestReserved(ctx, p.node, protocol.TopicOutbox, body)
	return nil
}

func (*serialPipeline) Ready() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

var silent = slog.New(slog.NewTextHandler(io.Discard, nil))

func (r fakeNode) open(t testing.TB, dir string, cfg Config) *Outbox {
	t.Helper()
	if cfg.Logger == nil {
		cfg.Logger = silent
	}
	o, err := open(dir, r, r, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		o.Close()
		checkUnqueuedCounts(t, o)
	})
	return o
}

// inbox opens an Inbox that is closed when the test finishes, and adds the node to the directory.
func (r fakeNode) inbox(t testing.TB, dir string, h HandlerFunc) *Inbox {
	t.Helper()
	cfg := InboxConfig{Logger: silent}
	if dir == "" {
		dir, cfg.noSync = t.TempDir(), true
	}
	b, err := openInbox(dir, r, r, h, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	r.appear()
	return b
}

// journal is a handler that appends each message body to a list in the inbox.
func journal(_ context.Context, tx *Tx, m Message) error {
	n := len(slices.Collect(keysOf(tx.Range("journal", nil))))
	return tx.Put("journal", fmt.Appendf(nil, "%06d", n), m.Body)
}

func keysOf(pairs iter.Seq2[[]byte, []byte]) iter.Seq[string] {
	return func(yield func(string) bool) {
		for k := range pairs {
			if !yield(string(k)) {
				return
			}
		}
	}
}

// effects returns the bodies that journal has recorded.
func effects(t testing.TB, b *Inbox) (all []string) {
	t.Helper()
	err := b.View(func(tx *Tx) error {
		for _, v := range tx.Range("journal", nil) {
			all = append(all, string(v))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func wantEffects(t testing.TB, b *Inbox, want ...string) {
	t.Helper()
	if got := effects(t, b); !slices.Equal(got, want) {
		t.Errorf("the effects are %s\nwant %s", strings.Join(got, " "), strings.Join(want, " "))
	}
}

func put(t testing.TB, o *Outbox, node, body string, opts ...Options) ID {
	t.Helper()
	id, err := o.Put(t.Context(), node, "topic", []byte(body), append(opts, Options{})[0])
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// skipBackoff retries a message immediately, unless it has been delivered already. The outbox must have a single
// receiver that has handled all messages before id.
func skipBackoff(t testing.TB, o *Outbox, id ID) {
	t.Helper()
	_, err := o.Retry(t.Context(), id)
	if delivered := errors.Is(err, ErrNotFound) && o.Stats().Delivered >= id.Seq; err != nil && !delivered {
		t.Fatal(err)
	}
}

func flush(t testing.TB, o *Outbox) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	if err := o.Flush(ctx); err != nil {
		t.Fatalf("Flush: %v; receivers = %+v; stats = %+v", err, o.Receivers(), o.Stats())
	}
}
