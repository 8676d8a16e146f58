package session_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) {
	testwait.Overlap(8)
	os.Exit(testwait.Main(m))
}

// agent is a real agent in this process.
type agent struct {
	t    *testing.T
	info api.Info
	stop func() // returns once the agent has exited
}

func startAgent(t *testing.T, name string, flags ...string) *agent {
	path := filepath.Join(sockettest.ShortDir(t), name+".sock")
	args := append([]string{"parley", "agent", "--name", name, "--bind", "127.0.0.1:0", "--socket", path, "--http", "127.0.0.1:0"}, flags...)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		cli.Run(ctx, args, cli.Streams{Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard})
	}()
	a := &agent{t: t, stop: func() {
		cancel()
		<-ended
	}}
	t.Cleanup(a.stop)
	control := admin.New(path)
	defer control.Close()
	testwait.For(t, name+" is ready", func() bool {
		var err error
		a.info, err = control.Info(ctx)
		return err == nil && !a.info.NotReady
	})
	return a
}

// startPair starts the agents a and b.
func startPair(t *testing.T) (a, b *agent) {
	t.Parallel()
	a = startAgent(t, "a", "--data-dir", t.TempDir())
	return a, startAgent(t, "b", "--join", a.info.Addr, "--grace", testwait.Limit.String(), "--data-dir", t.TempDir())
}

// peer is the client's end of a session.
type peer struct {
	t      *testing.T
	conn   net.Conn
	frames *frame.Reader
}

const hello = `{"type":"hello","raw":true}`

// connect opens a session on the Unix socket, and sends the hello frame together with the upgrade request.
func (a *agent) connect() *peer { return a.connectWith(hello) }

func (a *agent) connectWith(hello string) *peer {
	conn, err := net.Dial("unix", a.info.Socket)
	if err != nil {
		a.t.Fatal(err)
	}
	in := bufio.NewReader(conn)
	p := newPeer(a.t, conn, in)
	p.send("GET /v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n" + hello)
	if response, err := http.ReadResponse(in, nil); err != nil || response.StatusCode != http.StatusSwitchingProtocols {
		a.t.Fatalf("got %+v, %v; want status 101", response, err)
	}
	p.expect(frame.TypeWelcome)
	return p
}

// connectWebsocket opens a session with binary messages.
func (a *agent) connectWebsocket() *peer {
	token, err := os.ReadFile(a.info.HTTP.TokenFile)
	if err != nil {
		a.t.Fatal(err)
	}
	header := http.Header{"Authorization": {"Bearer " + strings.TrimSpace(string(token))}}
	ws, _, err := websocket.Dial(a.t.Context(), a.info.HTTP.URL+"/v1/ws", &websocket.DialOptions{HTTPHeader: header})
	if err != nil {
		a.t.Fatal(err)
	}
	conn := websocket.NetConn(context.Background(), ws, websocket.MessageBinary)
	p := newPeer(a.t, conn, conn)
	p.send(hello)
	p.expect(frame.TypeWelcome)
	return p
}

func newPeer(t *testing.T, conn net.Conn, in io.Reader) *peer {
	t.Cleanup(func() { conn.Close() })
	return &peer{t, conn, frame.NewReader(in)}
}

// send writes a formatted line.
func (p *peer) send(format string, args ...any) {
	p.t.Helper()
	p.write(fmt.Appendf(nil, format+"\n", args...))
}

func (p *peer) write(b []byte) {
	p.t.Helper()
	p.conn.SetWriteDeadline(time.Now().Add(testwait.Limit))
	if _, err := p.conn.Write(b); err != nil {
		p.t.Fatal(err)
	}
}

// call sends a message with a timeout that is long enough for any test.
func (p *peer) call(ref uint64, kind, node, topic string, body []byte) {
	p.t.Helper()
	f := frame.Message(frame.NumberRef(ref), api.Delivery{Kind: kind, Node: node, Topic: topic, Body: body}, testwait.Limit)
	p.write(f.Append(nil))
}

func (p *peer) answer(to frame.FromAgent, reply []byte) {
	p.t.Helper()
	f := frame.FromClient{Type: frame.TypeAnswer, Ref: to.Ref, Seq: to.Seq, Body: reply}
	p.write(f.Append(nil))
}

func (p *peer) read() (f frame.FromAgent, err error) {
	p.conn.SetReadDeadline(time.Now().Add(testwait.Limit))
	err = p.frames.ReadAgent(&f)
	f.Reply, f.Message.Body = slices.Clone(f.Reply), slices.Clone(f.Message.Body)
	return f, err
}

// expect returns the next frame, which must have one of the given types.
func (p *peer) expect(kinds ...string) frame.FromAgent {
	p.t.Helper()
	f, err := p.read()
	if err != nil || !slices.Contains(kinds, f.Type) {
		p.t.Fatalf("got %.300s (%v), want %s", f.Append(nil), err, kinds)
	}
	return f
}

// expectFault returns the next frame, which must be a fault with the given code and outcome.
func (p *peer) expectFault(code api.Code, outcome string) frame.FromAgent {
	p.t.Helper()
	f := p.expect(frame.TypeFault)
	if f.Error.Code != code || f.Error.Outcome != outcome {
		p.t.Fatalf("got %+v, want %s and %q", f.Error, code, outcome)
	}
	return f
}

// sync returns when the agent has read all earlier frames, and fails if another frame comes first.
func (p *peer) sync() {
	p.t.Helper()
	p.send(hello)
	p.expect(frame.TypeWelcome)
}

// awaitInterest waits until the agent knows the subscriptions of all members. A publish itself waits only a second
// for that.
func (p *peer) awaitInterest() {
	p.t.Helper()
	testwait.For(p.t, "the subscriptions of all members are known", func() bool {
		p.send(`{"type":"publish","topic":"unheard","acked":true,"timeout":%q}`, testwait.Limit)
		return p.expect(frame.TypeFault).Error.Code == api.CodeNoListener
	})
}

// serve makes service answer topic "t" with the given number of slots, also in @g, and warms up the fast path from
// caller to service.
func serve(caller, service *peer, to string, slots int) {
	caller.t.Helper()
	service.send(`{"type":"listen","ref":1,"topics":["t"],"groups":["@g"],"answer":true,"slots":%d}`, slots)
	service.expect(frame.TypeAttached)
	caller.send(`{"type":"request","node":%q,"topic":"t","wait":true,"timeout":%q}`, to, testwait.Limit)
	for range 20 {
		service.answer(service.expect(frame.TypeMessage), nil)
		caller.expect(frame.TypeResult)
		caller.call(0, api.KindRequest, to, "t", nil)
	}
	service.answer(service.expect(frame.TypeMessage), nil)
	caller.expect(frame.TypeResult)
}
