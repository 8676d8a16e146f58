package inbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/feedtest"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast"
	"go.etcd.io/bbolt"
)

// fullNode is a node and a mailbox that records what an Inbox does with them.
type fullNode struct {
	name       string
	instance   uint64
	id         *identity.Identity
	maxMessage int
	roundTrip  time.Duration
	slots      *unicast.Slots
	denied     []string // "KIND TOPIC", or "*" for everything

	routes   map[string]func(context.Context, string, []byte) ([]byte, error)
	lingerer wiring.Lingerer
	limiter  unicast.Limiter
	streaks  failing.Table
	log      textLog
}

// newNode returns a node with a unique name, because fences are shared by name within the process.
func newNode() *fullNode {
	return &fullNode{
		name: strings.ToLower(rand.Text()), instance: 1,
		routes: make(map[string]func(context.Context, string, []byte) ([]byte, error)),
	}
}

func (n *fullNode) Name() string                                                  { return n.name }
func (n *fullNode) Identity() *identity.Identity                                  { return n.id }
func (n *fullNode) Instance() uint64                                              { return n.instance }
func (n *fullNode) MaxReserved() int                                              { return n.maxMessage }
func (n *fullNode) RoundTrip(string) time.Duration                                { return n.roundTrip }
func (n *fullNode) Linger(l wiring.Lingerer)                                      { n.lingerer = l }
func (n *fullNode) Slots(_, _ string) *unicast.Slots                              { return n.slots }
func (n *fullNode) ReserveSlots(_ string, l unicast.Limiter, _ wiring.JobStarter) { n.limiter = l }
func (n *fullNode) Failing() *failing.Table                                       { return &n.streaks }
func (n *fullNode) NoteHandled(string, error)                                     {}

func (n *fullNode) NoteForbidden(from, kind, topic string) {
	n.log.Write([]byte("forbidden: " + from + " " + kind + " " + topic + "\n"))
}

func (n *fullNode) AllowsSome(context.Context, string) bool { return !slices.Contains(n.denied, "*") }

func (n *fullNode) Allows(ctx context.Context, kind, topic string) bool {
	return n.AllowsSome(ctx, kind) && !slices.Contains(n.denied, kind+" "+topic)
}

func (n *fullNode) Reserve(topic string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	if fn != nil && n.routes[topic] != nil {
		return errors.New("the topic is already reserved")
	}
	n.routes[topic] = fn
	return nil
}

type textLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *textLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *textLog) contains(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), text)
}

// pauseError is an ErrNotNow that requests a delay.
type pauseError time.Duration

func (pauseError) Error() string { return "later" }
func (pauseError) Unwrap() error { return ErrNotNow }

// config fills in the settings that package outbox would supply.
func (n *fullNode) config(cfg Config) Config {
	cfg.HandleTimeout, cfg.GroupTimeout = cmp.Or(cfg.HandleTimeout, time.Hour), cmp.Or(cfg.GroupTimeout, time.Hour)
	cfg.MaxWaiting = cmp.Or(cfg.MaxWaiting, 16<<20)
	cfg.Logger, cfg.WrapError, cfg.NoSync = slog.New(slog.NewTextHandler(&n.log, nil)), unwrapped, true
	cfg.DelayOf = func(err error) time.Duration {
		pause, _ := errors.AsType[pauseError](err)
		return time.Duration(pause)
	}
	return cfg
}

// receiver is an Inbox that a test calls through the routes of its mailbox.
type receiver struct {
	*Inbox
	t    *testing.T
	node *fullNode
}

func (n *fullNode) open(t *testing.T, dir string, h Handler, cfg Config) receiver {
	t.Helper()
	if dir == "" {
		dir = t.TempDir()
	}
	b, err := Open(dir, n, n, h, n.config(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return receiver{b, t, n}
}

func newReceiver(t *testing.T, h Handler, cfg Config) receiver {
	t.Helper()
	return newNode().open(t, "", h, cfg)
}

func runSimulated(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

type answer[T any] struct {
	value T
	err   error
	took  time.Duration
}

// status returns the status with which the request was rejected, or the zero status.
func (a answer[T]) status() (status wirefmt.Status) {
	if r, ok := errors.AsType[*refusal](a.err); ok {
		return r.ReplyStatus()
	}
	return status
}

func request[T any](ctx context.Context, r receiver, topic, from string, body []byte, parse func([]byte) (T, error)) (a answer[T]) {
	started := time.Now()
	reply, err := r.node.routes[topic](ctx, from, body)
	if a.err, a.took = err, time.Since(started); err == nil {
		a.value, a.err = parse(reply)
	}
	return a
}

func (r receiver) encode(v interface{ Append([]byte) ([]byte, error) }) []byte {
	body, err := v.Append(nil)
	if err != nil {
		r.t.Error(err)
	}
	return body
}

// testStream must differ from every newJob ID, because the Inbox tracks running streams and jobs in one key space.
var testStream = wirefmt.OutboxStream{0xff}

func batchAt(first uint64, items ...wirefmt.OutboxItem) wirefmt.OutboxBatch {
	return wirefmt.OutboxBatch{Stream: testStream, Acked: first - 1, First: first, Items: items}
}

func streamedAt(first uint64, items ...wirefmt.OutboxItem) wirefmt.OutboxBatch {
	return wirefmt.OutboxBatch{Stream: testStream, First: first, Items: items, Streamed: true}
}

// withResult returns a message whose sender accepts a result of up to limit bytes.
func withResult(body string, limit uint32) wirefmt.OutboxItem {
	item := message(body)
	item.Attempt, item.MaxOutput = 1, limit
	return item
}

func skipped(n uint64) wirefmt.OutboxItem {
	return wirefmt.OutboxItem{Skip: n, Reason: wirefmt.SkipGone}
}

func (r receiver) send(from string, batch wirefmt.OutboxBatch) answer[wirefmt.OutboxReply] {
	return request(r.t.Context(), r, protocol.TopicOutbox, from, r.encode(&batch), wirefmt.ParseOutboxReply)
}

func wantReply(t *testing.T, got answer[wirefmt.OutboxReply], verdict wirefmt.OutboxVerdict, last uint64) {
	t.Helper()
	if got.err != nil || got.value.Verdict != verdict || got.value.Last != last {
		t.Errorf("got %+v and %v, want the verdict %d after item %d", got.value, got.err, verdict, last)
	}
}

// newJob returns the first attempt of the job with that number.
func newJob(number byte, body string) *wirefmt.OutboxJob {
	return &wirefmt.OutboxJob{ID: [16]byte{number}, Seq: uint64(number), Attempt: uint64(number), Instance: 1, Item: new(message(body))}
}

func (r receiver) dispatch(ctx context.Context, job *wirefmt.OutboxJob) answer[wirefmt.OutboxResult] {
	return request(ctx, r, protocol.TopicOutboxJob, "front", r.encode(job), wirefmt.ParseOutboxResult)
}

func (r receiver) query(job *wirefmt.OutboxJob) answer[wirefmt.OutboxResult] {
	query := &wirefmt.OutboxJob{ID: job.ID, Attempt: job.Attempt, Instance: job.Instance}
	return request(r.t.Context(), r, protocol.TopicOutboxResult, "front", r.encode(query), wirefmt.ParseOutboxResult)
}

func wantState(t *testing.T, got answer[wirefmt.OutboxResult], want wirefmt.AttemptState) {
	t.Helper()
	if got.err != nil || got.value.State != want {
		t.Errorf("got %+v and %v, want the state %d", got.value, got.err, want)
	}
}

func wantRejection[T any](t *testing.T, got answer[T], want wirefmt.Status) {
	t.Helper()
	if got.status() != want {
		t.Errorf("got %+v and %v, want the status %v", got.value, got.err, want)
	}
}

func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

// start runs fn in a goroutine and returns once all goroutines are blocked. The returned function waits for fn's
// result.
func start[T any](fn func() T) (wait func() T) {
	done := make(chan T, 1)
	go func() { done <- fn() }()
	synctest.Wait()
	return func() T { return <-done }
}

func (r receiver) startSend(from string, batch wirefmt.OutboxBatch) func() answer[wirefmt.OutboxReply] {
	return start(func() answer[wirefmt.OutboxReply] { return r.send(from, batch) })
}

func (r receiver) startJob(ctx context.Context, job *wirefmt.OutboxJob) func() answer[wirefmt.OutboxResult] {
	return start(func() answer[wirefmt.OutboxResult] { return r.dispatch(ctx, job) })
}

// slowJournal calls journal. If the body is a duration, it first sleeps that long. If the body is "fail", it fails
// instead.
func slowJournal(ctx context.Context, tx *Tx, m Message) error {
	if string(m.Body) == "fail" {
		return errors.New("the handler has failed")
	}
	if delay, err := time.ParseDuration(string(m.Body)); err == nil {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return journal(ctx, tx, m)
}

// beforeCommit calls disk before each commit, and fails the commit with its error.
func (r receiver) beforeCommit(disk func(*bbolt.Tx) error) {
	r.Store().SetCommit(func(tx *bbolt.Tx) error {
		if err := disk(tx); err != nil {
			return err
		}
		return tx.Commit()
	})
}

func (r receiver) breakDisk()  { r.beforeCommit(func(*bbolt.Tx) error { return syscall.EIO }) }
func (r receiver) repairDisk() { r.Store().SetCommit((*bbolt.Tx).Commit) }

// overwrite replaces a value in one of the Inbox's own buckets.
func (r receiver) overwrite(bucket, key string, value []byte) {
	r.t.Helper()
	err := r.Update(r.t.Context(), func(tx *Tx) error {
		tx.top().put(bucket, key, value)
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// loneDirectory is a node that knows only itself.
type loneDirectory struct{ endpoints sync.Map }

func (*loneDirectory) Name() string          { return "node1" }
func (*loneDirectory) Instance() uint64      { return 1 }
func (*loneDirectory) BindHost() string      { return "127.0.0.1" }
func (*loneDirectory) Withdraw(string) error { return nil }

func (d *loneDirectory) Advertise(service, endpoint string) error {
	d.endpoints.Store(service, "tcp://127.0.0.1"+endpoint[strings.LastIndex(endpoint, ":"):])
	return nil
}

func (d *loneDirectory) Lookup(_, service string) (codec.Endpoint, error) {
	if url, found := d.endpoints.Load(service); found {
		return codec.Endpoint{URL: url.(string), Instance: 1}, nil
	}
	return codec.Endpoint{}, errors.New("no such service")
}

func (*loneDirectory) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) { <-ctx.Done() }
}

// groupContext returns the context of a job for @workers. Only a Messenger can create such a context, so one sends
// a job to itself on a simulated network.
func groupContext(t *testing.T) (job context.Context) {
	t.Helper()
	host := simnet.New(1).Start(netip.MustParseAddr("127.0.0.1"))
	defer host.Kill()
	cfg := unicast.Config{Logger: slog.New(slog.DiscardHandler)}
	friend.Of(&cfg).Network = host
	m, err := friend.Of(new(unicast.Messenger)).Listen(fakenode.Of(new(loneDirectory)), new(unicast.Mux), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	err = friend.Of(m).Reserve(protocol.TopicOutboxJob, func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
		job = context.WithoutCancel(ctx)
		return nil, nil
	})
	if err == nil {
		feed := wiring.FeedConfig{Group: "@workers", Topic: "topic", Reserved: protocol.TopicOutboxJob, Members: []string{"node1"}}
		_, _, err = feedtest.Send(t.Context(), friend.Of(m), feed, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	return job
}
