package runner

import (
	"context"
	"iter"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

// testAgent is a Source backed by a hub. It also collects the runner's log.
type testAgent struct {
	hub *hub.Hub

	mu      sync.Mutex
	lines   []string
	pauses  []time.Duration
	printed atomic.Int32
}

func newTestAgent() *testAgent { return &testAgent{hub: hub.New(hub.Config{Mode: hub.PrintOff})} }

func (a *testAgent) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return a.hub.Listen(ctx, "n", opts)
}

func (a *testAgent) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return a.hub.Subscribe(ctx, "n", opts)
}

func (a *testAgent) Answer(_ context.Context, listenerID string, seq uint64, answer api.Answer) error {
	a.hub.Answer(listenerID, seq, answer)
	return nil
}

func (a *testAgent) Report(_ context.Context, listenerID string, r api.ListenerReport) error {
	return a.hub.Report(listenerID, r)
}

func (a *testAgent) log(line string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lines = append(a.lines, line)
}

func (a *testAgent) hasLogged(text string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.ContainsFunc(a.lines, func(line string) bool { return strings.Contains(line, text) })
}

// serve runs spec until the test ends. If start is not nil, it replaces real processes.
func (a *testAgent) serve(t *testing.T, spec Spec, start startFunc) *Runner {
	attached := make(chan struct{})
	r := newRunner(spec, Config{
		Attached: func(string) { close(attached) },
		Print: func(api.Message) error {
			a.printed.Add(1)
			return nil
		},
		Output: a.log, Warn: a.log,
		Failed: func(err error, pause time.Duration) {
			a.log(err.Error())
			a.mu.Lock()
			defer a.mu.Unlock()
			a.pauses = append(a.pauses, pause)
		},
	}, start)
	var serving sync.WaitGroup
	t.Cleanup(func() {
		serving.Wait()
		r.Close()
	})
	serving.Go(func() {
		if err := r.Serve(t.Context(), a); err != nil {
			t.Error(err)
		}
	})
	<-attached
	return r
}

func (a *testAgent) request(ctx context.Context, body string) (string, error) {
	reply, err := a.hub.Handle(ctx, unicast.Message{Kind: codec.KindRequest, From: "n2", Topic: "t", Body: []byte(body)})
	return string(reply), err
}
