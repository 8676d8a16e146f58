package server

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

var largestBody = bytes.Repeat([]byte("x"), api.MaxMessage)

// echoAgent replies with each request's body. Requests to the node "frozen" first wait for thaw.
type echoAgent struct {
	apitest.Scripted
	thaw chan struct{}
}

func (a *echoAgent) Deliver(ctx context.Context, d api.Delivery) (api.Result, error) {
	if d.Node == "frozen" {
		select {
		case <-a.thaw:
		case <-ctx.Done():
			return api.Result{}, ctx.Err()
		}
	}
	return api.Result{Reply: d.Body}, nil
}

func (*echoAgent) Job(_ context.Context, call api.JobCall) (api.Job, error) {
	return api.Job{ID: call.ID, State: api.StateDone, HasResult: true, Result: largestBody}, nil
}

// localRig is a control socket at which one destination may hold two of the largest bodies.
type localRig struct {
	*Server
	t      *testing.T
	client *agentconn.Client
	thaw   chan struct{}
}

func newLocalRig(t *testing.T, log *slog.Logger, change func(*limits)) *localRig {
	s, err := socket.Listen(socket.PathIn(sockettest.ShortDir(t), "a"))
	if err != nil {
		t.Fatal(err)
	}
	lim := defaultLimits()
	lim.bodies, lim.body = 4*api.MaxMessage, time.Hour
	change(&lim)
	r := &localRig{t: t, client: agentconn.New(s.Path), thaw: make(chan struct{})}
	r.client.Grace = testwait.Limit
	r.Server = serveSocket(s, &echoAgent{thaw: r.thaw}, log, lim)
	t.Cleanup(func() {
		r.client.Close()
		_ = r.Close()
	})
	return r
}

// request uses HTTP, with one connection for each concurrent call.
func (r *localRig) request(node string, body []byte, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()
	var reply []byte
	err := r.client.Call(ctx, api.Unknown, http.MethodPost, api.PathRequest, api.SendOptions{Node: node, Topic: "t"}.Query(), body, &reply)
	if err == nil && !bytes.Equal(reply, body) {
		return fmt.Errorf("the reply has %d of %d bytes", len(reply), len(body))
	}
	return err
}

// write opens a connection and writes text to it.
func (r *localRig) write(text string) net.Conn {
	conn, err := net.Dial("unix", r.socket.Path)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testwait.Limit))
	if _, err := io.WriteString(conn, text); err != nil {
		r.t.Fatal(err)
	}
	return conn
}

func requestHead(node string, size int) string {
	return fmt.Sprintf("POST %s?node=%s&topic=t&timeout=1h HTTP/1.1\r\nHost: parley\r\nContent-Length: %d\r\n\r\n", api.PathRequest, node, size)
}

func (r *localRig) awaitBodies(admitted, waiting int) {
	r.t.Helper()
	testwait.For(r.t, fmt.Sprintf("%d bodies are admitted and %d wait", admitted, waiting), func() bool {
		q := r.localBodies
		q.mu.Lock()
		defer q.mu.Unlock()
		n := 0
		for _, f := range q.flows {
			n += f.waiting.Len()
		}
		return q.used == admitted*api.MaxMessage && n == waiting
	})
}

func wantNotDelivered(t *testing.T, err error, code api.Code, text string) {
	t.Helper()
	if f, ok := errors.AsType[*api.Fault](err); !ok || f.Code != code || f.Outcome != api.NotDelivered || !strings.Contains(f.Error(), text) {
		t.Errorf("got %v, want NOT DELIVERED with the code %s and %q", err, code, text)
	}
}

func TestLargeLocalBodiesWaitForMemory(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(*limits) {})
	const calls = 10
	results := make(chan error, calls)
	for range calls {
		go func() { results <- r.request("frozen", largestBody, time.Hour) }()
	}
	r.awaitBodies(2, calls-2)

	wantNotDelivered(t, r.request("frozen", largestBody, 50*time.Millisecond), api.CodeTimeout, "behind other large messages")
	if err := r.request("other", largestBody, testwait.Limit); err != nil {
		t.Errorf("a request to another node: %v", err)
	}

	close(r.thaw)
	for range calls {
		if err := testwait.Receive(t, "a reply", results); err != nil {
			t.Error(err)
		}
	}
	r.awaitBodies(0, 0)
}

func TestStalledLocalBodiesBlockNoSmallCall(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(*limits) {})
	for range 3 {
		r.write(requestHead("n", api.MaxMessage) + "the start")
	}
	r.awaitBodies(2, 1)
	for _, size := range []int{0, 1, smallBody} { // an empty body has no Content-Length
		if err := r.request("n", largestBody[:size], testwait.Limit); err != nil {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

func TestStalledLocalBodyLosesItsReservation(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(l *limits) { l.body = time.Millisecond })
	resp, err := http.ReadResponse(bufio.NewReader(r.write(requestHead("n", api.MaxMessage)+"the start")), nil)
	if err != nil || resp.StatusCode != http.StatusRequestTimeout {
		t.Fatalf("got %v, %v; want status 408", resp, err)
	}
	r.awaitBodies(0, 0)
}

func TestChunkedLocalBodyIsCounted(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(*limits) {})
	body := strings.Repeat("0123456789", smallBody/5)
	head := strings.Replace(requestHead("frozen", 0), "Content-Length: 0", "Transfer-Encoding: chunked", 1)
	conn := r.write(fmt.Sprintf("%s%x\r\n%s\r\n0\r\n\r\n", head, len(body), body))
	r.awaitBodies(1, 0)
	close(r.thaw)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	if reply, err := io.ReadAll(resp.Body); string(reply) != body {
		t.Errorf("the reply has %d of %d bytes: %v", len(reply), len(body), err)
	}
}

func TestWaitingLocalBodyIsNotDeliveredAtShutdown(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(l *limits) { l.drain = time.Millisecond })
	for range 2 {
		r.write(requestHead("n", api.MaxMessage))
	}
	r.awaitBodies(2, 0)
	result := make(chan error, 1)
	go func() { result <- r.request("n", largestBody, time.Hour) }()
	r.awaitBodies(2, 1)
	_ = r.Close()
	wantNotDelivered(t, testwait.Receive(t, "the error", result), api.CodeUnreachable, "")
}

func TestUnreadLocalResponsesAreBounded(t *testing.T) {
	for name, request := range map[string]string{
		"reply":      requestHead("n", api.MaxMessage) + string(largestBody),
		"job result": "GET " + api.PathJobs + "/@g/1/result HTTP/1.1\r\nHost: parley\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newLocalRig(t, slog.New(slog.DiscardHandler), func(l *limits) { l.unread, l.unreadTime = api.MaxMessage, time.Millisecond })
			within := r.write(request)
			testwait.For(t, "the first response takes the budget", func() bool { return !r.unread.has(1) })
			r.awaitBodies(0, 0)

			beyond := r.write(request)
			testwait.For(t, "the agent closes the second connection", func() bool {
				_, err := beyond.Write([]byte("\n"))
				return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
			})
			resp, err := http.ReadResponse(bufio.NewReader(within), nil)
			if err != nil {
				t.Fatal(err)
			}
			if body, err := io.ReadAll(resp.Body); !bytes.Equal(body, largestBody) {
				t.Errorf("the first response has %d bytes: %v", len(body), err)
			}
		})
	}
}

func TestLargeJobResultWaitsForAWriteSlot(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(l *limits) { l.unread, l.unreadTime = 0, time.Hour })
	var conns []net.Conn
	for range maxResultWrites + 4 {
		conns = append(conns, r.write("GET "+api.PathJobs+"/@g/1/result HTTP/1.1\r\nHost: parley\r\n\r\n"))
	}
	testwait.For(t, "all write slots are taken", func() bool { return len(r.resultSlots) == maxResultWrites })
	sizes := make(chan int64, len(conns))
	for _, conn := range conns {
		go func() {
			var size int64
			if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
				size, _ = io.Copy(io.Discard, resp.Body)
			}
			sizes <- size
		}()
	}
	for range conns {
		if size := testwait.Receive(t, "a result", sizes); size != api.MaxMessage {
			t.Errorf("got a result of %d bytes, want MaxMessage", size)
		}
	}
}
