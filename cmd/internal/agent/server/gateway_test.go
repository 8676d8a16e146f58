package server

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/text/display"
)

const token = "correct-horse-battery-staple"

var (
	oneToken = Tokens{newSecret(token): rights.Program}
	lasting  = grant{rights.Program, context.Background()}
)

// fakeAgent is a Backend that returns configured results and records its calls. Each event goes to only one of its
// open streams.
type fakeAgent struct {
	joining atomic.Bool

	Backend // nil: the gateway must call no other method
	mu      sync.Mutex
	asked   []string
	err     error
	reply   []byte
	receipt api.Receipt
	job     api.Job
	block   chan struct{} // if set, calls block until it is closed or their context is done

	events  chan api.Event
	records chan api.ListenerEvent
	answers chan string
	ended   error // the final error of a stream whose channel is closed
}

func (*fakeAgent) FastPath() session.FastPath     { return nil }
func (*fakeAgent) SessionMemory() *session.Memory { return nil }
func (*fakeAgent) Maps() *mapset.Set              { return nil }

func newFakeAgent() *fakeAgent {
	return &fakeAgent{events: make(chan api.Event), records: make(chan api.ListenerEvent), answers: make(chan string, 1024)}
}

func (s *fakeAgent) setErr(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = err
}

func (s *fakeAgent) recordedCalls() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]string(nil), s.asked...)
}

func (s *fakeAgent) record(ctx context.Context, format string, args ...any) error {
	s.mu.Lock()
	s.asked = append(s.asked, fmt.Sprintf(format, args...))
	block, err := s.block, s.err
	s.mu.Unlock()
	if block != nil {
		select {
		case <-block:
		case <-ctx.Done():
			code := api.CodeTimeout
			if errors.Is(ctx.Err(), context.Canceled) {
				code = api.CodeCanceled
			}
			return api.NewFault(code, api.Unknown, "nobody answered (UNKNOWN)", ctx.Err())
		}
	}
	return err
}

func (s *fakeAgent) Members(ctx context.Context) ([]api.Member, error) {
	since := time.Date(2026, 7, 1, 12, 0, 0, 5e8, time.UTC)
	return []api.Member{
		{Name: "node1", Addr: "127.0.0.1:7946", Status: "alive", Tags: map[string]string{"role": "web"},
			Services: map[string]string{"unicast-rep": "tcp://127.0.0.1:1"}, Instance: "1f", Epoch: 7, Since: since, Self: true, Stale: true},
		{Name: "node2", Addr: "127.0.0.1:7947", Status: "failed", Tags: map[string]string{}, Services: map[string]string{}, Instance: "2", Since: since,
			Leaf: true, Homes: []string{"node1"},
			Away: true, Route: display.Route{Kind: "relayed", Addr: "10.0.0.2:7946", Via: "node1"}},
	}, s.record(ctx, "members")
}

func (s *fakeAgent) Deliver(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	switch {
	case d.Kind == api.KindPublish:
		r.Published, err = s.publish(ctx, d)
		return r, err
	case d.Kind == api.KindBroadcast && d.Node != "":
		return api.Result{Receipt: s.receipt}, s.record(ctx, "broadcast to %s %s %q", d.Node, d.Topic, d.Body)
	case d.Kind == api.KindBroadcast:
		return api.Result{Receipt: s.receipt}, s.record(ctx, "broadcast %s %v %q", d.Topic, !d.IsGossip(), d.Body)
	case d.Group() != "":
		r.Member = "w2"
	}
	r.Reply = s.reply
	r.Stored = api.Stored{ID: d.Node + "/1", Receiver: api.ReceiverUnknown, Similar: []string{"node3"}, Warning: "why"}
	return r, s.record(ctx, "%s {Node:%s Topic:%s Wait:%v} %q%s", d.Kind, d.Node, d.Topic, d.Wait, d.Body, d.Key)
}

func (s *fakeAgent) Self() (name, instance string) { return "node1", "1f" }

func (s *fakeAgent) SharedOutbox() string { return "shop/store" }

func (s *fakeAgent) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	return fromChannel(ctx, s, s.events)
}

func (s *fakeAgent) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	opts.Sink = nil
	if opts.Process != nil {
		opts.Process = fmt.Sprintf("%T", opts.Process) // its address differs between runs
	}
	_ = s.record(context.Background(), "listen %+v", opts)
	s.mu.Lock()
	rest := fromChannel(ctx, s, s.records)
	s.mu.Unlock()
	return func(yield func(api.ListenerEvent, error) bool) {
		if yield(api.ListenerEvent{Type: api.ListenerAttached, ListenerID: "session", Agent: "node1"}, nil) {
			rest(yield)
		}
	}
}

// feed sets the channel from which new listeners read their events, and returns the previous one.
func (s *fakeAgent) feed(records chan api.ListenerEvent) (before chan api.ListenerEvent) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, s.records = s.records, records
	return before
}

func fromChannel[T any](ctx context.Context, s *fakeAgent, in chan T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for {
			select {
			case v, ok := <-in:
				if !ok {
					yield(v, s.ended)
					return
				}
				if !yield(v, nil) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

func (s *fakeAgent) Answer(_ context.Context, listenerID string, seq uint64, a api.Answer) error {
	s.answers <- fmt.Sprintf("%s %d %q %q", listenerID, seq, a.Reply, a.Err)
	return nil
}

func message(seq uint64, body string) api.ListenerEvent {
	return api.ListenerEvent{Type: api.ListenerMessage, Seq: seq, Message: &api.Message{
		Time: time.Now(), Kind: "send", ID: "id", From: "node2", Topic: "orders", Body: []byte(body),
	}}
}

// rig is a gateway backed by a fakeAgent, with an HTTP client.
type rig struct {
	t      *testing.T
	agent  *fakeAgent
	g      *HTTPServer
	addr   string
	client *http.Client
}

func newRig(t *testing.T, change func(*HTTPConfig, *limits)) *rig {
	t.Helper()
	cfg, lim := HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken}, defaultLimits()
	lim.drain, lim.closeGrace = 100*time.Millisecond, 100*time.Millisecond
	lim.header, lim.body, lim.write, lim.ticket = time.Hour, time.Hour, time.Hour, time.Hour
	if change != nil {
		change(&cfg, &lim)
	}
	l, err := ListenHTTP(cfg)
	if err != nil {
		t.Fatal(err)
	}
	a := newFakeAgent()
	r := &rig{t: t, agent: a, g: serveGateway(l, a, slog.New(slog.DiscardHandler), lim), addr: l.tcp.Addr().String()}
	r.client = &http.Client{Transport: &http.Transport{DisableCompression: true}, Timeout: testwait.Limit}
	t.Cleanup(func() {
		r.client.CloseIdleConnections()
		if err := r.g.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return r
}

// answer is an HTTP response with its body read.
type answer struct {
	status int
	header http.Header
	body   string
	last   bool // whether the server closes the connection afterwards
}

// fault decodes the body of an error response.
func (a answer) fault(t *testing.T) api.Fault {
	t.Helper()
	var e api.Fault
	if err := json.Unmarshal([]byte(a.body), &e); err != nil || e.Code == "" || a.header.Get("Content-Type") != "application/json" {
		t.Fatalf("got status %d with %q (%s), want a JSON Fault: %v", a.status, a.body, a.header.Get("Content-Type"), err)
	}
	return e
}

// do makes one call with the token and with headers given as "Name: value". It is safe to call from any goroutine,
// and returns an empty answer on failure.
func (r *rig) do(method, path, body string, headers ...string) answer {
	r.t.Helper()
	resp, err := r.client.Do(r.request(method, path, body, headers...))
	if err != nil {
		r.t.Errorf("%s %s: %v", method, path, err)
		return answer{}
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Errorf("%s %s: %v", method, path, err)
		return answer{}
	}
	return answer{resp.StatusCode, resp.Header, string(b), resp.Close}
}

func (r *rig) request(method, path, body string, headers ...string) *http.Request {
	r.t.Helper()
	req, err := http.NewRequestWithContext(r.t.Context(), method, "http://"+r.addr+path, strings.NewReader(body))
	if err != nil {
		panic(err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		switch {
		case name == "Host":
			req.Host = value
		case value == "":
			req.Header.Del(name)
		default:
			req.Header.Add(name, value)
		}
	}
	return req
}

// raw opens a connection and writes text to it verbatim.
func (r *rig) raw(text string) net.Conn {
	r.t.Helper()
	c, err := net.Dial("tcp", r.addr)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(testwait.Limit)); err != nil {
		r.t.Fatal(err)
	}
	if _, err := io.WriteString(c, text); err != nil {
		r.t.Fatal(err)
	}
	return c
}

// doRaw sends text as a raw request and reads the response.
func (r *rig) doRaw(text string) answer {
	r.t.Helper()
	c := r.raw(text)
	defer c.Close()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		r.t.Fatalf("%.100q: %v", text, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Fatalf("%.100q: %v", text, err)
	}
	return answer{resp.StatusCode, resp.Header, string(b), resp.Close}
}

// event is one server-sent event.
type event struct{ id, name, data string }

// stream is an open server-sent event stream.
type stream struct {
	t       *testing.T
	lines   *bufio.Scanner
	close   func()
	comment int // number of comment lines seen
}

func (r *rig) stream(path string, headers ...string) *stream {
	r.t.Helper()
	req := r.request("GET", path, "", headers...)
	ctx, cancel := context.WithTimeout(r.t.Context(), testwait.Limit)
	resp, err := (&http.Client{Transport: r.client.Transport}).Do(req.WithContext(ctx))
	if err != nil {
		cancel()
		r.t.Fatal(err)
	}
	s := &stream{t: r.t, lines: bufio.NewScanner(resp.Body), close: func() { cancel(); resp.Body.Close() }}
	s.lines.Buffer(nil, 4<<20)
	r.t.Cleanup(s.close)
	if resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Type") != "text/event-stream" {
		r.t.Fatalf("GET %s: got %s, %s; want 200 and text/event-stream", path, resp.Status, resp.Header.Get("Content-Type"))
	}
	return s
}

// next returns the next event, or false at the end of the stream.
func (s *stream) next() (e event, ok bool) {
	for s.lines.Scan() {
		name, value, _ := strings.Cut(s.lines.Text(), ": ")
		switch name {
		case ":":
			s.comment++
		case "id":
			e.id = value
		case "event":
			e.name = value
		case "data":
			e.data = value
		case "":
			if e.name != "" {
				return e, true
			}
		}
	}
	return e, false
}

func statusOf(code api.Code) int { return api.NewFault(code, "", "", nil).HTTPStatus() }

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
