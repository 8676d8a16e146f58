package server

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const auth = "Host: localhost\r\nAuthorization: Bearer " + token + "\r\n"

func TestBodySize(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, size := range []int{0, 1, api.MaxMessage} {
		if got := r.do("POST", "/v1/nodes/n/send", strings.Repeat("x", size)); got.status != 200 || !strings.Contains(got.body, fmt.Sprintf(`"bytes":%d,`, size)) {
			t.Errorf("%d bytes: %d %s", size, got.status, got.body)
		}
	}
	before := len(r.agent.recordedCalls())
	// Told beforehand it is refused before it is sent.
	got := r.doRaw("POST /v1/nodes/n/send HTTP/1.1\r\n" + auth + "Content-Length: 1048577\r\nExpect: 100-continue\r\n\r\n")
	if f := got.fault(t); got.status != 413 || f.Code != api.CodeTooLarge || f.Outcome != api.NotDelivered || !strings.Contains(f.Message, "1048577") {
		t.Errorf("%d %s", got.status, got.body)
	}
	// Not told, when it has come.
	req := r.request("POST", "/v1/nodes/n/send", "")
	req.Body, req.ContentLength = io.NopCloser(io.LimitReader(zeros{}, api.MaxMessage+1)), -1
	resp, err := r.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != 413 || !resp.Close {
		t.Errorf("in chunks: %s", resp.Status)
	}
	if asked := len(r.agent.recordedCalls()); asked != before || r.g.Stats().TooLarge != 2 {
		t.Errorf("the agent was asked %d times, and %d counted", asked-before, r.g.Stats().TooLarge)
	}
	testwait.For(t, "the memory is released", func() bool { return r.g.bodies.take(r.g.limits.bodies) })
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { return len(p), nil }

func TestBodiesAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.bodies = 3 * (bodyCost + 10) })
	r.agent.block = make(chan struct{})
	var calls sync.WaitGroup
	for range 3 {
		calls.Go(func() { r.do("POST", "/v1/nodes/n/send?timeout=1m", "0123456789") })
	}
	testwait.For(t, "three calls are there", func() bool { return len(r.agent.recordedCalls()) == 3 })
	got := r.do("POST", "/v1/nodes/n/send", "x")
	if f := got.fault(t); got.status != 429 || f.Code != api.CodeBusy || f.Outcome != api.NotDelivered || got.header.Get("Retry-After") == "" {
		t.Errorf("%d %s", got.status, got.body)
	}
	if got := r.do("GET", "/v1/members?x", ""); got.status != 400 {
		t.Errorf("others: %d", got.status)
	}
	close(r.agent.block)
	calls.Wait()
	testwait.For(t, "the memory is released", func() bool { return r.g.bodies.take(r.g.limits.bodies) })
	r.g.bodies.give(r.g.limits.bodies)
	if got := r.do("POST", "/v1/nodes/n/send", "x"); got.status != 200 || r.g.Stats().Busy != 1 {
		t.Errorf("afterwards: %d, %+v", got.status, r.g.Stats())
	}
}

func TestSlowBodyTakesOnlyWhatHasArrived(t *testing.T) {
	t.Parallel()
	const size = 10 * bodyCost
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.bodies = size * 3 / 2 })
	r.agent.block = make(chan struct{})
	body := strings.Repeat("x", size)
	expect := func(c net.Conn, status int) {
		t.Helper()
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != status {
			t.Fatalf("got %v (%v), want %d", resp, err, status)
		}
	}
	head := fmt.Sprintf("POST /v1/nodes/n/send?timeout=1h HTTP/1.1\r\n%sContent-Length: %d\r\nExpect: 100-continue\r\n\r\n", auth, size)
	slow := r.raw(head)
	expect(slow, http.StatusContinue)
	quick := r.raw(head)
	expect(quick, http.StatusContinue)
	io.WriteString(quick, body)
	testwait.For(t, "the quick call is there", func() bool { return len(r.agent.recordedCalls()) == 1 })

	// The bound holds all the same.
	expect(r.raw(head), http.StatusTooManyRequests)
	io.WriteString(slow, body)
	expect(slow, http.StatusTooManyRequests)
	close(r.agent.block)
	expect(quick, http.StatusOK)
	testwait.For(t, "the memory is released", func() bool { return r.g.bodies.take(r.g.limits.bodies) })
}

func TestHeaderSize(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, header := range []string{"X: " + strings.Repeat("x", 2*maxHeader), strings.Repeat("X: x\r\n", maxHeader)} {
		c := r.raw("GET /v1/members HTTP/1.1\r\n" + auth)
		go io.WriteString(c, header+"\r\n\r\n") // the other side may not read all of it
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err == nil {
			resp.Body.Close()
		}
		if err != nil && !errors.Is(err, syscall.ECONNRESET) || err == nil && resp.StatusCode != 431 {
			t.Errorf("%v %v", resp, err)
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("the agent was asked %q", asked)
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.conns = 32 })
	// All from one network, so that is half of them.
	var held []net.Conn
	for range 16 {
		held = append(held, r.raw("GET "))
	}
	testwait.For(t, "they are there", func() bool { return r.g.Stats().Connections == 16 })
	more := r.raw("")
	if b, err := io.ReadAll(more); len(b) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("one more: %q %v", b, err)
	}
	if got := r.g.Stats(); got.ConnectionsRefused != 1 || got.Connections != 16 {
		t.Errorf("%+v", got)
	}
	held[0].Close()
	testwait.For(t, "there is a place", func() bool { return r.g.Stats().Connections == 15 })
	if got := r.do("GET", "/v1/members", ""); got.status != 200 {
		t.Errorf("then: %d", got.status)
	}
}

func TestConnLimiterSharesSlotsBetweenNetworks(t *testing.T) {
	t.Parallel()
	l := newConnLimiter(nil, 32, new(counters))
	from := func(ip string, n int) (taken []*conn) {
		for range n {
			if c := l.take(nil, fairlimit.Owner(&net.TCPAddr{IP: net.ParseIP(ip)})); c != nil {
				taken = append(taken, c)
			}
		}
		return taken
	}
	if n := len(from("10.0.0.1", 40)); n != 16 {
		t.Errorf("one network has %d of 32 places", n)
	}
	if n := len(from("10.0.0.2", 40)); n != 2 {
		t.Errorf("another one then has %d", n)
	}
	if n := len(from("2001:db8::1", 1)) + len(from("2001:db8::2", 40)); n != 2 {
		t.Errorf("an IPv6 network has %d", n)
	}
	for i := range 20 {
		from(fmt.Sprintf("10.1.0.%d", i), 2)
	}
	if l.count() != 32 {
		t.Errorf("there are %d in all", l.count())
	}
	for c := range l.conns {
		l.release(c)
		l.release(c)
	}
	if l.count() != 0 || l.slots.Owners() != 0 {
		t.Errorf("left over: %d, %v", l.count(), l.slots.Owners())
	}
}

func TestStreamsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.streams = 3 })
	streams := []*stream{r.stream("/v1/events"), r.stream("/v1/messages")}
	ws := r.dial("/v1/ws")
	for _, path := range []string{"/v1/events", "/v1/messages", "/v1/ws"} {
		if got := r.do("GET", path, ""); got.status != 429 || got.fault(t).Code != api.CodeBusy {
			t.Errorf("%s: %d %s", path, got.status, got.body)
		}
	}
	if got := r.g.Stats(); got.Streams != 3 || got.StreamsRefused != 3 {
		t.Errorf("%+v", got)
	}
	for _, s := range streams {
		s.close()
	}
	ws.CloseNow()
	testwait.For(t, "they are gone", func() bool { return r.g.Stats().Streams == 0 })
	r.stream("/v1/events")
}

// Close ends everything: calls are told, streams end, nobody is let in.
func TestCloseAbortsCallsStreamsAndConnections(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.closeGrace = testwait.Limit })
	events, messages := r.stream("/v1/events"), r.stream("/v1/messages")
	ws := r.dial("/v1/ws")
	idle := []net.Conn{r.raw(""), r.raw("GET ")}
	r.agent.block = make(chan struct{})
	done := make(chan answer, 1)
	go func() { done <- r.do("POST", "/v1/nodes/n/send?timeout=1m", "x") }()
	testwait.For(t, "the call is there", func() bool { return len(r.agent.recordedCalls()) == 2 })

	closed := make(chan error, 2)
	go func() { closed <- r.g.Close() }()
	go func() { closed <- r.g.Close() }()
	if got := <-done; got.status != 424 || got.fault(t).Code != api.CodeUnreachable || got.fault(t).Outcome != api.Unknown {
		t.Errorf("the call under way: %d %s", got.status, got.body)
	}
	for range 2 {
		if err := <-closed; err != nil {
			t.Error(err)
		}
	}
	for _, s := range []*stream{events, messages} {
		if e, ok := s.next(); ok {
			t.Errorf("the stream has %+v", e)
		}
	}
	if _, data, err := ws.Read(t.Context()); err == nil {
		t.Errorf("the websocket has %q", data)
	}
	for _, c := range idle {
		if b, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection is open: %q", b)
		}
	}
	if err := r.g.tcp.Close(); !errors.Is(err, net.ErrClosed) {
		t.Error("it still listens")
	}
	if s := r.g.Stats(); s.Connections != 0 || s.Streams != 0 {
		t.Errorf("%+v", s)
	}
}

// TestCloseAbortsCallsStreamsAndConnections cannot check the close status: its short drain may end before the frame is written.
func TestCloseSendsGoingAwayToWebsockets(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.drain = testwait.Limit })
	ws := r.dial("/v1/ws")
	closed := make(chan error, 1)
	go func() { closed <- r.g.Close() }()
	if _, _, err := ws.Read(t.Context()); !strings.Contains(fmt.Sprint(err), "StatusGoingAway") {
		t.Errorf("the websocket: %v", err)
	}
	if err := testwait.Receive(t, "the end of Close", closed); err != nil {
		t.Error(err)
	}
}

// A client that takes its time does not hold up the end.
func TestSlowClientsDoNotBlockClose(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	half := r.raw("POST /v1/nodes/n/send HTTP/1.1\r\n" + auth + "Content-Length: 10\r\n\r\n")
	mute := r.raw("GET /v1/ws HTTP/1.1\r\n" + auth + "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
	testwait.For(t, "they are there", func() bool { return r.g.Stats().Streams == 1 && r.g.Stats().Requests == 2 })
	if err := r.g.Close(); err != nil {
		t.Error(err)
	}
	for _, c := range []net.Conn{half, mute} {
		if b, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection is open: %q", b)
		}
	}
}
