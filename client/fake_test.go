package client_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// fakeSession scripts one session of a fake agent, for failures that a real agent cannot produce on demand.
type fakeSession struct {
	welcome   string   // fields of the welcome frame
	responses []string // one per call, with %s in place of the call's ref; the session closes after the last one
}

const (
	nodeA     = `"version":8,"node":"a"`
	crash     = "\n"
	goodbye   = `{"type":"goodbye"}`
	stored    = `{"type":"result","ref":%s,"outcome":"stored","stored":{"id":"@g/1","receiver":"alive"}}`
	handled   = `{"type":"result","ref":%s,"outcome":"handled"}`
	storeFull = `{"type":"fault","ref":%s,"error":{"code":"disk_full","outcome":"NOT DELIVERED","message":"full (NOT DELIVERED)"}}`
)

// fakeAgent returns a client of an agent that serves the sessions in order, and then exits.
func fakeAgent(t *testing.T, sessions ...fakeSession) *client.Client {
	n := newNode(t, harness.NewMachine(t), "a")
	path := filepath.Join(n.machine.Dir, "fake.sock")
	listener := must(net.Listen("unix", path))
	var serving sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		serving.Wait()
	})
	serving.Go(func() {
		defer listener.Close()
		for _, session := range sessions {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			session.serve(conn)
		}
	})
	return n.clientWith(client.Config{Socket: path})
}

func (s fakeSession) serve(conn net.Conn) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	_, _ = http.ReadRequest(in)
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
	frames := frame.NewReader(in)
	welcome := `{"type":"welcome",` + s.welcome + `,"limits":{"calls":1024,"window_bytes":16777216}}`
	for _, response := range append([]string{welcome}, s.responses...) {
		var f frame.FromClient
		if frames.ReadClient(&f) != nil {
			return
		}
		_, _ = fmt.Fprintln(conn, strings.Replace(response, "%s", f.Ref.String(), 1))
	}
}

func TestRetriesAfterTheAgentHasExited(t *testing.T) {
	put := func(opts ...client.CallOption) func(context.Context, *client.Client) error {
		return func(ctx context.Context, c *client.Client) error {
			_, err := c.Put(ctx, "@g", "t", nil, opts...)
			return err
		}
	}
	send := func(opts ...client.CallOption) func(context.Context, *client.Client) error {
		return func(ctx context.Context, c *client.Client) error { return c.Send(ctx, "b", "t", nil, opts...) }
	}
	session := func(welcome string, responses ...string) fakeSession { return fakeSession{welcome, responses} }
	const nodeB, shared = `"version":8,"node":"b"`, `,"shared_outbox":"s"`
	key := client.Key("k")

	for name, test := range map[string]struct {
		call        func(context.Context, *client.Client) error
		first, next fakeSession
		succeeds    bool // otherwise the outcome must be unknown
	}{
		"goodbye":                      {put(), session(nodeA, goodbye), session(nodeA, stored), true},
		"crash":                        {put(), session(nodeA, crash), session(nodeA, stored), false},
		"keyed store":                  {put(key), session(nodeA, crash), session(nodeA, stored), true},
		"keyed store that is rejected": {put(key), session(nodeA, crash), session(nodeA, storeFull), false},
		"keyed store at another node":  {put(key), session(nodeA, crash), session(nodeB, stored), false},
		"keyed store in shared outbox": {put(key), session(nodeA+shared, crash), session(nodeB+shared, stored), true},
		"keyed send":                   {send(key), session(nodeA, crash), session(nodeA, handled), false},
		"idempotent send":              {send(client.Idempotent()), session(nodeA, crash), session(nodeA, handled), true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			err := test.call(t.Context(), fakeAgent(t, test.first, test.next))
			if test.succeeds {
				check(err)
				return
			}
			wantError(t, err, client.ErrUnknownOutcome)
			if strings.Contains(err.Error(), "NOT DELIVERED") {
				t.Errorf("the message contradicts the outcome: %v", err)
			}
		})
	}
}

func TestKeyedPutHasUnknownOutcomeIfAgentDoesNotReturn(t *testing.T) {
	t.Parallel()
	members := `{"type":"result","ref":%s}`
	c := fakeAgent(t, fakeSession{nodeA, []string{members, crash}})
	must(c.Members(t.Context())) // connect first, so that the short timeout below covers only the Put
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := c.Put(ctx, "@g", "t", nil, client.Key("k"))
	wantError(t, err, client.ErrUnknownOutcome, client.ErrNoAgent, context.DeadlineExceeded)
}

func TestCallWaitsWhileTheAgentIsShortOfMemory(t *testing.T) {
	t.Parallel()
	busy := `{"type":"fault","ref":%s,"error":{"code":"busy","outcome":"NOT DELIVERED","message":"busy"}`
	full := busy + `,"window_full":true}`
	c := fakeAgent(t, fakeSession{nodeA, []string{full, full, handled, busy + "}", handled}})
	check(c.Send(t.Context(), "b", "t", nil))
	// A busy fault without window_full is the receiver's rejection, so the client does not retry it.
	wantError(t, c.Send(t.Context(), "b", "t", nil), client.ErrNotDelivered, client.ErrBusy)
}

func TestOverdueMessageIsCanceled(t *testing.T) {
	t.Parallel()
	const silence = ""
	members := `{"type":"result","ref":%s}`
	canceled := `{"type":"fault","ref":%s,"error":{"code":"canceled","outcome":"NOT DELIVERED","message":"canceled"}}`
	c := fakeAgent(t, fakeSession{nodeA, []string{members, silence, canceled, members}})
	must(c.Members(t.Context()))
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	err := c.Send(ctx, "b", "t", nil)
	missedGrace := errors.Is(err, client.ErrNoAgent) // on a busy machine, the response to the cancel may arrive too late
	if !errors.Is(err, context.DeadlineExceeded) || !missedGrace && !strings.Contains(err.Error(), "send to b failed (NOT DELIVERED)") {
		t.Errorf("got %v, want a timeout that names the node", err)
	}
	must(c.Members(t.Context())) // fails unless the client sent a cancel, which consumed the scripted fault
}

// The client must not send a cancel for these calls, because the agent would respond with errors that match neither
// context.Canceled nor context.DeadlineExceeded.
func TestOverdueBroadcastOrWaitingSendIsNotCanceled(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(context.Context, *client.Client) error{
		"wait": func(ctx context.Context, c *client.Client) error { return c.Send(ctx, "@g", "t", nil, client.Wait()) },
		"broadcast": func(ctx context.Context, c *client.Client) error {
			_, err := c.Broadcast(ctx, "t", nil)
			return err
		},
		"broadcast to a group": func(ctx context.Context, c *client.Client) error {
			_, err := c.BroadcastTo(ctx, "@g", "t", nil)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const silence, members = "", `{"type":"result","ref":%s}`
			c := fakeAgent(t, fakeSession{nodeA, []string{members, silence, members}})
			must(c.Members(t.Context()))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			wantError(t, call(ctx, c), client.ErrUnknownOutcome, context.DeadlineExceeded)
			must(c.Members(t.Context())) // fails if the client sent a cancel, which would have consumed the scripted result
		})
	}
}

func TestAgentThatIsTooOldIsRefused(t *testing.T) {
	t.Parallel()
	err := fakeAgent(t, fakeSession{welcome: `"version":6`}).Send(t.Context(), "a", "t", nil)
	wantError(t, err, client.ErrNotDelivered)
	if !strings.Contains(err.Error(), "0.5 or older") {
		t.Errorf("got %v, want advice to upgrade", err)
	}
}

// This test uses a fake agent, because a real one takes a minute to report each failure.
func TestWaitJobSurvivesSharedOutboxOutage(t *testing.T) {
	t.Parallel()
	down := `{"type":"fault","ref":%s,"error":{"code":"unavailable","message":"the host is down"}}`
	c := fakeAgent(t, fakeSession{nodeA, []string{down, down, `{"type":"result","ref":%s,"job":{"id":"@g/1","state":"done"}}`}})
	if _, err := c.Job(t.Context(), "@g/1"); codeOf(err) != "unavailable" {
		t.Errorf("Job returned %v, want the code unavailable", err)
	}
	if job, err := c.WaitJob(t.Context(), "@g/1"); err != nil || job.State != client.JobDone {
		t.Errorf("WaitJob returned %+v, %v; want a finished job", job, err)
	}
}
