package server

import (
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// pipeListener accepts the connections that are sent to it.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// simulate sends request to a gateway with the default limits, in simulated time.
// The connection has no buffer, so a write waits for its reader.
func simulate(t *testing.T, a *fakeAgent, request string) (*HTTPServer, net.Conn) {
	l, err := ListenHTTP(HTTPConfig{Addr: "127.0.0.1:0", Tokens: oneToken})
	noError(t, err)
	l.Close() // a real Accept would stop the clock
	g := serveGateway(l, a, slog.New(slog.DiscardHandler), defaultLimits())
	pipes := make(pipeListener)
	g.accept(pipes)
	near, far := net.Pipe()
	pipes <- far
	t.Cleanup(func() {
		near.Close()
		g.Close()
		time.Sleep(time.Minute) // net/http lingers before it closes
	})
	noError(t, near.SetDeadline(time.Now().Add(10*time.Minute)))
	_, err = io.WriteString(near, request)
	noError(t, err)
	return g, near
}

// untilClosed returns what arrives until the gateway closes c.
func untilClosed(t *testing.T, c net.Conn) string {
	t.Helper()
	b, err := io.ReadAll(c)
	noError(t, err)
	return string(b)
}

// A slow header or body times out, with or without a token, even if its bytes keep trickling in.
func TestSlowRequests(t *testing.T) {
	const post, long = "POST /v1/nodes/n/send HTTP/1.1\r\n", "Content-Length: 100000\r\n\r\n"
	for _, test := range []struct{ request, status string }{
		{"", ""},
		{"GET /v1/members HTTP/1.1\r\nX: ", ""},
		{post + auth + long, "408"},
		{post + auth + "Transfer-Encoding: chunked\r\n\r\n186a0\r\n", "408"},
		{post + "Host: localhost\r\n" + long, "401"},
		{post + "Host: evil.example\r\n" + long, "403"},
		{"POST /nothing HTTP/1.1\r\n" + auth + long, "404"},
		{"GET /v1/members HTTP/1.1\r\n" + auth + long, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, c := simulate(t, newFakeAgent(), test.request)
			go func() {
				for err := error(nil); err == nil; time.Sleep(700 * time.Millisecond) {
					_, err = io.WriteString(c, "x")
				}
			}()
			start := time.Now()
			status, _, _ := strings.Cut(untilClosed(t, c), "\r\n")
			if !strings.Contains(status, test.status) || time.Since(start) > g.limits.body+time.Second || (g.Stats().TooSlow == 1) != (test.status == "408") {
				t.Errorf("%q: got %q after %v, stats %+v; want status %q within the body timeout", test.request, status, time.Since(start), g.Stats(), test.status)
			}
		})
	}
}

// A call may take longer than the deadlines for its body and its response.
func TestSlowAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newFakeAgent()
		a.block = make(chan struct{})
		_, c := simulate(t, a, "POST /v1/nodes/n/request?timeout=2m HTTP/1.1\r\n"+auth+"Content-Length: 1\r\n\r\nx")
		time.Sleep(time.Minute)
		close(a.block)
		if got := untilClosed(t, c); !strings.HasPrefix(got, "HTTP/1.1 200") {
			t.Errorf("got %q, want status 200", got)
		}
	})
}

// Proxies reuse a connection for a minute.
func TestIdleConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := simulate(t, newFakeAgent(), "GET /v1/members HTTP/1.1\r\n"+auth+"\r\n")
		start := time.Now()
		if got := untilClosed(t, c); !strings.HasPrefix(got, "HTTP/1.1 200") || time.Since(start) <= time.Minute {
			t.Errorf("closed after %v with %s, want status 200 and more than a minute", time.Since(start), got)
		}
	})
}

// wantCutOff checks that the gateway closes the stream of a stalled client and acknowledges no message.
func wantCutOff(t *testing.T, request string, before func(*fakeAgent, net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		a := newFakeAgent()
		g, c := simulate(t, a, request)
		readSome(c)
		before(a, c)
		time.Sleep(time.Minute)
		untilClosed(t, c)
		if s := g.Stats(); s.StreamsCutOff != 1 || s.Streams != 0 || len(a.answers) > 0 {
			t.Errorf("got %+v and %d acknowledgements, want 1 stream cut off and no acknowledgement", s, len(a.answers))
		}
	})
}

func readSome(c net.Conn) { c.Read(make([]byte, 4096)) }

func TestSlowReader(t *testing.T) {
	wantCutOff(t, "GET /v1/messages HTTP/1.1\r\n"+auth+"\r\n", func(a *fakeAgent, _ net.Conn) { a.records <- message(1, "x") })
}

const openWebsocket = "GET /v1/ws HTTP/1.1\r\n" + auth +
	"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"

// writeFrame writes a short text message, masked with zeros.
func writeFrame(c net.Conn, text string) {
	c.Write(append([]byte{0x81, 0x80 | byte(len(text)), 0, 0, 0, 0}, text...))
}

// A client that answers no ping, or does not read, is cut off.
func TestDeadWebsocket(t *testing.T) {
	wantCutOff(t, openWebsocket, func(_ *fakeAgent, c net.Conn) { readSome(c) })
	wantCutOff(t, openWebsocket, func(a *fakeAgent, c net.Conn) {
		writeFrame(c, `{"type":"listen"}`)
		readSome(c)
		a.records <- message(1, "x")
	})
}

// A retry must find the handler's result, not the cancellation that the lost connection caused.
func TestCallWithKeyOutlivesItsClient(t *testing.T) {
	const post = "POST /v1/nodes/n/send HTTP/1.1\r\n" + auth
	for _, test := range []struct {
		request, frame string
		runs           time.Duration
	}{
		{post + "\r\n", "", 0},
		{post + "Idempotency-Key: k\r\n\r\n", "", defaultCallTimeout},
		{openWebsocket, `{"type":"send","node":"n"}`, 0},
		{openWebsocket, `{"type":"send","node":"n","key":"k"}`, defaultCallTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newFakeAgent()
			a.block = make(chan struct{})
			g, c := simulate(t, a, test.request)
			if test.frame != "" {
				readSome(c)
				writeFrame(c, test.frame)
			}
			synctest.Wait()
			start := time.Now()
			c.Close()
			g.calls.Wait()
			time.Sleep(test.runs - min(test.runs, time.Millisecond))
			synctest.Wait()
			if isRunning := g.abandoned.left < g.limits.abandoned; isRunning != (test.runs > 0) || time.Since(start) > test.runs {
				t.Errorf("%+v: the call ran for %v, want %v", test, time.Since(start), test.runs)
			}
		})
	}
}
