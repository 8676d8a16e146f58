package sharedoutbox

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// fixture connects a Client to a Host. It is their Transport, Store and Policy. A job's ID is its topic.
type fixture struct {
	client   *Client
	stop     context.CancelFunc // stops the client's agent
	routes   map[string]func(context.Context, string, []byte) ([]byte, error)
	rules    []string // "KIND TOPIC"; nil allows everything
	finished chan struct{}

	mu       sync.Mutex
	failures []error // results of the next attempts; the last one repeats
	storeErr error   // returned by Put and Job
	puts     []wiring.PutOptions
	changes  int
	reads    int // calls that marked a result as read
}

func withFixture(t *testing.T, test func(context.Context, *testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{routes: map[string]func(context.Context, string, []byte) ([]byte, error){}, finished: make(chan struct{}), failures: []error{nil}}
		host, _ := Serve(f, f, f)
		defer host.Close()
		var running context.Context
		running, f.stop = context.WithCancel(t.Context())
		f.client, _ = NewClient(running, []string{"host"}, f, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		test(ctx, t, f)
	})
}

var (
	errDown      = &unicast.Error{Outcome: unicast.NotDelivered, Err: errors.New("connection refused")}
	errReplyLost = &unicast.Error{Outcome: unicast.Unknown, Err: errors.New("connection reset")}
)

func (f *fixture) fail(attempts ...error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failures = attempts
}

func (f *fixture) Reserve(topic string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	f.routes[topic] = fn
	return nil
}

func (f *fixture) RoundTrip(string) time.Duration { return 0 }

func (f *fixture) RequestReserved(ctx context.Context, _, topic string, body []byte) ([]byte, error) {
	f.mu.Lock()
	failure := f.failures[0]
	if len(f.failures) > 1 {
		f.failures = f.failures[1:]
	}
	f.mu.Unlock()
	if ctx.Err() != nil {
		return nil, &unicast.Error{Err: ctx.Err()}
	}
	if failure != nil && failure != errReplyLost {
		return nil, failure
	}
	from := "web1"
	if topic == protocol.TopicJobChanged {
		from = "host"
	}
	reply, err := f.routes[topic](ctx, from, body)
	return reply, errors.Join(err, failure)
}

func (f *fixture) Allows(_ context.Context, kind, topic string) bool {
	return f.rules == nil || slices.Contains(f.rules, kind+" "+topic)
}

func (f *fixture) AllowsSome(context.Context, string) bool { return f.rules == nil || len(f.rules) > 0 }

func (f *fixture) Put(_ context.Context, m Message, _ []byte, extra wiring.PutOptions) (string, error) {
	f.puts = append(f.puts, extra)
	return m.Topic, f.storeErr
}

func (f *fixture) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	if call.Action != "" {
		f.changes++
	}
	if call.ReadsResult {
		f.reads++
	}
	if call.Wait {
		select {
		case <-f.finished:
		case <-ctx.Done():
		}
	}
	job := api.Job{ID: call.ID, Topic: call.ID, State: api.StateWaiting, HasOptions: true}
	select {
	case <-f.finished:
		job.State, job.HasResult, job.Result = api.StateDone, true, []byte("result")
	default:
	}
	return job, f.storeErr
}

func (f *fixture) Show(context.Context, string) (api.OutboxEntry, error) {
	return api.OutboxEntry{Content: []byte("body")}, nil
}

func (f *fixture) Remove(context.Context, string) (api.OutboxEntry, error) {
	f.changes++
	return api.OutboxEntry{}, nil
}

func (f *fixture) Retry(_ context.Context, id string) (string, error) {
	f.changes++
	return id, nil
}

func (f *fixture) Counts(context.Context) ([]api.OutboxCount, error) {
	return []api.OutboxCount{{Node: "@g", Why: "deploy failed"}}, nil
}

func (f *fixture) List(context.Context, ListQuery) (Page, error) {
	return Page{Entries: []api.OutboxEntry{{Topic: "mail", Why: "no listener (did you mean deploy?)", PlainWhy: "no listener"}, {Topic: "deploy"}}}, nil
}

func (f *fixture) put(ctx context.Context, topic string) error {
	return errOf(f.client.Put(ctx, Message{To: "@g", Topic: topic}, nil, wiring.PutOptions{}))
}

func errOf[T any](_ T, err error) error { return err }

func wantFault(t *testing.T, err error, code api.Code, outcome, text string) {
	t.Helper()
	f, ok := errors.AsType[*api.Fault](err)
	if !ok || f.Code != code || f.Outcome != outcome || !strings.Contains(f.Message, text) {
		t.Fatalf("got %#v; want %s, %q and %q", err, code, outcome, text)
	}
	if outcome != api.NotDelivered && strings.Contains(f.Message, api.NotDelivered) {
		t.Errorf("the message contradicts the outcome: %s", f.Message)
	}
}

func (*fixture) IsOutdated(string) bool { return false }
