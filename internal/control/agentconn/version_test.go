package agentconn

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// fakeAgent counts the requests that it gets. It closes each session after the first frame that follows the hello.
type fakeAgent struct {
	version            string // announced in the welcome; if it is empty, the agent has no sessions
	sessions, requests atomic.Int32
}

func (a *fakeAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path != api.PathSession:
		a.requests.Add(1)
		io.WriteString(w, "{}")
	case a.version == "":
		http.Error(w, `{"code":"usage","message":"the agent has no GET /v1/session"}`, http.StatusBadRequest)
	default:
		a.sessions.Add(1)
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
		in := bufio.NewReader(conn)
		in.ReadString('\n')
		io.WriteString(conn, `{"type":"welcome","version":`+a.version+`,"limits":{"calls":1024,"window_bytes":16777216}}`+"\n")
		in.ReadString('\n')
	}
}

func (a *fakeAgent) client(t *testing.T) *Client {
	l, err := net.Listen("unix", filepath.Join(sockettest.ShortDir(t), "a.sock"))
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: a}
	go server.Serve(l)
	c := New(l.Addr().String())
	t.Cleanup(func() {
		c.Close()
		server.Close()
	})
	return c
}

func TestOldAgentIsRefusedBeforeAnyRequest(t *testing.T) {
	for _, version := range []string{"", "1", "6"} {
		agent := &fakeAgent{version: version}
		c, ctx := agent.client(t), t.Context()
		errs := map[string]error{
			"call": c.Leave(ctx),
			"pipe": c.Pipe(ctx, api.SendOptions{Node: "n"}, testwait.Limit, io.NopCloser(strings.NewReader("x")), io.Discard, func(string) {}),
			"map":  Map{Agent: c, Name: "m", Timeout: testwait.Limit}.Set(ctx, "k", []byte("1"), false),
		}
		_, errs["message"] = c.Deliver(ctx, api.Delivery{Kind: api.KindSend, Node: "n", Body: []byte("x")})
		_, errs["stream"] = c.OpenEvents(ctx)
		_, errs["lines"] = c.AwaitSession(ctx, testwait.Limit)
		_, _, errs["upgrade"] = c.Upgrade(ctx, api.PathDial, nil, api.UpgradeBytes)
		for _, err := range c.Receiver().Listen(ctx, api.ListenOptions{}) {
			errs["listener"] = err
		}
		for call, err := range errs {
			if err == nil || err.Error() != c.tooOld().Error() {
				t.Errorf("version %q, %s: got %v, want the refusal", version, call, err)
			}
		}
		if f, ok := errors.AsType[*api.Fault](errs["message"]); !ok || f.Outcome != api.NotDelivered {
			t.Errorf("version %q: got %#v, want the outcome %s", version, f, api.NotDelivered)
		}
		if n := agent.requests.Load(); n > 0 {
			t.Errorf("version %q: %d requests reached the agent", version, n)
		}
	}
}

func TestVersionIsCheckedOnce(t *testing.T) {
	for _, version := range []string{"8", "9"} {
		agent := &fakeAgent{version: version}
		c := agent.client(t)
		for range 3 {
			if _, err := c.Info(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if n := agent.sessions.Load(); n != 1 {
			t.Errorf("version %s: got %d sessions, want 1", version, n)
		}
	}
}

func TestSetAtADyingAgent(t *testing.T) {
	m := Map{Agent: (&fakeAgent{version: "8"}).client(t), Name: "m", Timeout: testwait.Limit}
	if err := m.Set(t.Context(), "k", []byte("1"), false); err == nil || !strings.Contains(err.Error(), api.Unknown) {
		t.Errorf("got %v, want %s", err, api.Unknown)
	}
}
