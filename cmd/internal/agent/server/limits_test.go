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
			t.Errorf("%d bytes: got %d %s, want 200 with that size", size, got.status, got.body)
		}
	}
	before := len(r.agent.recordedCalls())
	// With a Content-Length, an oversized body is rejected before it is sent.
	got := r.doRaw("POST /v1/nodes/n/send HTTP/1.1\r\n" + auth + "Content-Length: 1048577\r\nExpect: 100-continue\r\n\r\n")
	if f := got.fault(t); got.status != 413 || f.Code != api.CodeTooLarge || f.Outcome != api.NotDelivered || !strings.Contains(f.Message, "1048577") {
		t.Errorf("got %d %s, want 413 with the size", got.status, got.body)
	}
	// A chunked body is rejected once it exceeds the limit.
	req := r.request("POST", "/v1/nodes/n/send", "")
	req.Body, req.ContentLength = io.NopCloser(io.LimitReader(zeros{}, api.MaxMessage+1)), -1
	resp, err := r.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != 413 || !resp.Close {
		t.Errorf("chunked: got %s, want 413 and a closed connection", resp.Status)
	}
	if asked := len(r.agent.recordedCalls()); asked != before || r.g.Stats().TooLarge != 2 {
		t.Errorf("got %d agent calls and TooLarge = %d, want 0 and 2", asked-before, r.g.Stats().TooLarge)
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
		t.Errorf("got %d %s, want 429 with Retry-After", got.status, got.body)
	}
	if got := r.do("GET", "/v1/members?x", ""); got.status != 400 {
		t.Errorf("request without a body: got %d, want 400", got.status)
	}
	close(r.agent.block)
	calls.Wait()
	testwait.For(t, "the memory is released", func() bool { return r.g.bodies.take(r.g.limits.bodies) })
	r.g.bodies.give(r.g.limits.bodies)
	if got := r.do("POST", "/v1/nodes/n/send", "x"); got.status != 200 || r.g.Stats().Busy != 1 {
		t.Errorf("after the calls finished: got %d, %+v; want 200 and Busy = 1", got.status, r.g.Stats())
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

	// The memory limit still applies.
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
		go io.WriteString(c, header+"\r\n\r\n") // the server may not read all of it
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err == nil {
			resp.Body.Close()
		}
		if err != nil && !errors.Is(err, syscall.ECONNRESET) || err == nil && resp.StatusCode != 431 {
			t.Errorf("got %v, %v; want 431 or a connection reset", resp, err)
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.conns = 32 })
	// One network may use half of the connections.
	var held []net.Conn
	for range 16 {
		held = append(held, r.raw("GET "))
	}
	testwait.For(t, "the clients are connected", func() bool { return r.g.Stats().Connections == 16 })
	more := r.raw("")
	if b, err := io.ReadAll(more); len(b) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("connection beyond the limit: got %q, %v; want it closed", b, err)
	}
	if got := r.g.Stats(); got.ConnectionsRefused != 1 || got.Connections != 16 {
		t.Errorf("got %+v, want 16 connections and 1 refused", got)
	}
	held[0].Close()
	testwait.For(t, "a slot is free", func() bool { return r.g.Stats().Connections == 15 })
	if got := r.do("GET", "/v1/members", ""); got.status != 200 {
		t.Errorf("after a slot was freed: got %d, want 200", got.status)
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
		t.Errorf("the first network got %d of 32 slots, want 16", n)
	}
	if n := len(from("10.0.0.2", 40)); n != 2 {
		t.Errorf("the second network got %d slots, want 2", n)
	}
	if n := len(from("2001:db8::1", 1)) + len(from("2001:db8::2", 40)); n != 2 {
		t.Errorf("an IPv6 network got %d slots, want 2", n)
	}
	for i := range 20 {
		from(fmt.Sprintf("10.1.0.%d", i), 2)
	}
	if l.count() != 32 {
		t.Errorf("got %d connections in total, want 32", l.count())
	}
	for c := range l.conns {
		l.release(c)
		l.release(c)
	}
	if l.count() != 0 || l.slots.Owners() != 0 {
		t.Errorf("after release: got %d connections and %v owners, want 0", l.count(), l.slots.Owners())
	}
}

func TestStreamsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.streams = 3 })
	streams := []*stream{r.stream("/v1/events"), r.stream("/v1/messages")}
	ws := r.dial("/v1/ws")
	for _, path := range []string{"/v1/events", "/v1/messages", "/v1/ws"} {
		if got := r.do("GET", path, ""); got.status != 429 || got.fault(t).Code != api.CodeBusy {
			t.Errorf("%s: got %d %s, want 429", path, got.status, got.body)
		}
	}
	if got := r.g.Stats(); got.Streams != 3 || got.StreamsRefused != 3 {
		t.Errorf("got %+v, want 3 streams and 3 refused", got)
	}
	for _, s := range streams {
		s.close()
	}
	ws.CloseNow()
	testwait.For(t, "they are gone", func() bool { return r.g.Stats().Streams == 0 })
	r.stream("/v1/events")
}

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
		t.Errorf("call in progress: got %d %s, want 424 with an unknown outcome", got.status, got.body)
	}
	for range 2 {
		if err := <-closed; err != nil {
			t.Error(err)
		}
	}
	for _, s := range []*stream{events, messages} {
		if e, ok := s.next(); ok {
			t.Errorf("the stream delivered %+v, want it closed", e)
		}
	}
	if _, data, err := ws.Read(t.Context()); err == nil {
		t.Errorf("the websocket delivered %q, want it closed", data)
	}
	for _, c := range idle {
		if b, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection is open: %q", b)
		}
	}
	if err := r.g.tcp.Close(); !errors.Is(err, net.ErrClosed) {
		t.Error("the listener is still open")
	}
	if s := r.g.Stats(); s.Connections != 0 || s.Streams != 0 {
		t.Errorf("got %+v, want no connections or streams", s)
	}
}

// This test is separate because a short drain may finish before the close frame is written.
func TestCloseSendsGoingAwayToWebsockets(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.drain = testwait.Limit })
	ws := r.dial("/v1/ws")
	closed := make(chan error, 1)
	go func() { closed <- r.g.Close() }()
	if _, _, err := ws.Read(t.Context()); !strings.Contains(fmt.Sprint(err), "StatusGoingAway") {
		t.Errorf("got %v, want StatusGoingAway", err)
	}
	if err := testwait.Receive(t, "the end of Close", closed); err != nil {
		t.Error(err)
	}
}

func TestSlowClientsDoNotBlockClose(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	half := r.raw("POST /v1/nodes/n/send HTTP/1.1\r\n" + auth + "Content-Length: 10\r\n\r\n")
	mute := r.raw("GET /v1/ws HTTP/1.1\r\n" + auth + "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
	testwait.For(t, "the clients are connected", func() bool { return r.g.Stats().Streams == 1 && r.g.Stats().Requests == 2 })
	if err := r.g.Close(); err != nil {
		t.Error(err)
	}
	for _, c := range []net.Conn{half, mute} {
		if b, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection is open: %q", b)
		}
	}
}
