package sp_test

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/bus"
	"go.nanomsg.org/mangos/v3/protocol/pair"
	"go.nanomsg.org/mangos/v3/protocol/pair1"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/respondent"
	"go.nanomsg.org/mangos/v3/protocol/star"
	"go.nanomsg.org/mangos/v3/protocol/sub"
	"go.nanomsg.org/mangos/v3/protocol/surveyor"
	_ "go.nanomsg.org/mangos/v3/transport/tcp"
	_ "go.nanomsg.org/mangos/v3/transport/tlstcp"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A role is one side of a pattern.
type role struct {
	name     string
	open     func() (mangos.Socket, error)
	run      func(*actor)
	peer     string // the role at the other end
	receives bool   // whether the role receives messages
}

// roles lists every role, implemented by mangos' own protocols.
var roles = []role{
	{"req", req.NewSocket, (*actor).ask, "rep", true},
	{"rep", rep.NewSocket, (*actor).answer, "req", true},
	{"push", push.NewSocket, (*actor).sendLoop, "pull", false},
	{"pull", pull.NewSocket, (*actor).recvLoop, "push", true},
	{"pub", pub.NewSocket, (*actor).sendLoop, "sub", false},
	{"sub", sub.NewSocket, (*actor).recvLoop, "pub", true},
	{"pair", pair.NewSocket, (*actor).converse, "pair", true},
	{"pair1", pair1.NewSocket, (*actor).converse, "pair1", true},
	{"bus", bus.NewSocket, (*actor).converse, "bus", true},
	{"star", star.NewSocket, (*actor).converse, "star", true},
	{"surveyor", surveyor.NewSocket, (*actor).ask, "respondent", true},
	{"respondent", respondent.NewSocket, (*actor).answer, "surveyor", true},
}

func roleNamed(name string) role {
	return roles[slices.IndexFunc(roles, func(r role) bool { return r.name == name })]
}

// An actor is a socket that plays a role. It sends one payload and expects another. It keeps sending until it is
// closed, because some patterns drop messages until the peer connects.
type actor struct {
	role
	sock    mangos.Socket
	t       *testing.T
	payload []byte
	want    []byte

	received chan struct{} // closed once want has been received
	once     sync.Once
	over     chan struct{}
	wg       sync.WaitGroup

	backoff time.Duration // current backoff; used only by the sending goroutine
}

func newActor(t *testing.T, r role, says, want []byte) *actor {
	t.Helper()
	sp.RegisterTransport()
	s, err := r.open()
	if err != nil {
		t.Fatal(err)
	}
	e := &actor{role: r, sock: s, t: t, payload: says, want: want, received: make(chan struct{}), over: make(chan struct{})}
	t.Cleanup(e.close)
	for _, queue := range []string{mangos.OptionWriteQLen, mangos.OptionReadQLen} {
		_ = s.SetOption(queue, 4) // the default of 128 large messages per socket would total a gigabyte
	}
	switch r.name {
	case "sub":
		err = s.SetOption(mangos.OptionSubscribe, "")
	case "surveyor":
		err = s.SetOption(mangos.OptionSurveyTime, 200*time.Millisecond)
	case "req":
		err = s.SetOption(mangos.OptionRetryTime, time.Duration(0))
	}
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func (e *actor) start() { e.wg.Go(func() { e.run(e) }) }

func (e *actor) close() {
	e.once.Do(func() { close(e.over) })
	_ = e.sock.Close()
	e.wg.Wait()
}

func (e *actor) done() bool {
	select {
	case <-e.over:
		return true
	default:
		return false
	}
}

// send reports whether the socket accepted the message.
func (e *actor) send() bool {
	err := e.sock.Send(e.payload)
	switch {
	case err == nil:
		return true
	case errors.Is(err, mangos.ErrClosed), errors.Is(err, mangos.ErrProtoState):
	default:
		e.t.Errorf("%s: send: %v", e.name, err)
	}
	return false
}

// recv reports whether the expected message arrived.
func (e *actor) recv() bool {
	b, err := e.sock.Recv()
	switch {
	case err == nil:
	case errors.Is(err, mangos.ErrClosed), errors.Is(err, mangos.ErrProtoState):
		return false // also returned for an unanswered survey
	case errors.Is(err, mangos.ErrCanceled):
		return false // a waiting REQ returns this when closed, and rarely under load; it retries
	default:
		e.t.Errorf("%s: receive: %v", e.name, err)
		return false
	}
	if !bytes.Equal(b, e.want) {
		e.t.Errorf("%s received %d bytes, %.20q, want %d bytes, %.20q", e.name, len(b), b, len(e.want), e.want)
		return false
	}
	select {
	case <-e.received:
	default:
		close(e.received)
	}
	return true
}

func (e *actor) ask() {
	for !e.done() {
		if e.send() {
			e.recv()
		}
		e.backOff()
	}
}

func (e *actor) answer() {
	for !e.done() {
		if e.recv() {
			e.send()
		}
	}
}

func (e *actor) sendLoop() {
	for !e.done() && e.send() {
		e.backOff()
	}
}

func (e *actor) recvLoop() {
	for !e.done() {
		e.recv()
	}
}

func (e *actor) converse() {
	e.wg.Go(e.sendLoop)
	e.recvLoop()
}

// backOff waits before the next send. The delay grows so that large messages do not overload a slow machine.
func (e *actor) backOff() {
	e.backoff = min(2*e.backoff+20*time.Millisecond, time.Second)
	timer := time.NewTimer(e.backoff)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-e.over:
	}
}

// withLog returns a copy of options that silences logging if scheme belongs to this package.
func withLog(scheme string, options map[string]any) map[string]any {
	all := maps.Clone(options)
	if scheme == sp.Scheme || scheme == sp.SchemeTLS {
		if all == nil {
			all = make(map[string]any)
		}
		all[sp.OptionConfig] = quiet(sp.Config{})
	}
	return all
}

// bind listens on a free port and returns its host:port.
func (e *actor) bind(scheme string, options map[string]any) string {
	e.t.Helper()
	l, err := e.sock.NewListener(scheme+"://127.0.0.1:0", withLog(scheme, options))
	if err != nil {
		e.t.Fatal(err)
	}
	if err := l.Listen(); err != nil {
		e.t.Fatal(err)
	}
	return hostport(l.Address())
}

// dial dials addr in the background and retries until it connects.
func (e *actor) dial(scheme, addr string, options map[string]any) {
	e.t.Helper()
	d, err := e.sock.NewDialer(scheme+"://"+addr, withLog(scheme, options))
	if err != nil {
		e.t.Fatal(err)
	}
	for name, v := range map[string]any{
		mangos.OptionDialAsynch:       true,
		mangos.OptionReconnectTime:    20 * time.Millisecond,
		mangos.OptionMaxReconnectTime: 20 * time.Millisecond,
	} {
		if err := d.SetOption(name, v); err != nil {
			e.t.Fatal(err)
		}
	}
	if err := d.Dial(); err != nil {
		e.t.Fatal(err)
	}
}

// waitReceived waits for the expected message if the role receives messages.
func (e *actor) waitReceived() {
	e.t.Helper()
	if e.receives {
		testwait.Receive(e.t, e.name+" receives", e.received)
	}
}

// A transportPair holds the schemes and options of a listener and a dialer.
type transportPair struct {
	name              string
	listens, dials    string
	listener, dialing map[string]any
}

var plainTransports = []transportPair{
	{name: "we listen", listens: sp.Scheme, dials: "tcp"},
	{name: "we dial", listens: "tcp", dials: sp.Scheme},
	{name: "ours both", listens: sp.Scheme, dials: sp.Scheme},
}

// Every pattern works over this package's transport, with either it or mangos' tcp on the other side.
func TestPatterns(t *testing.T) {
	for _, r := range roles {
		for size, text := range map[string]string{"empty": "", "small": "hello", "large": strings.Repeat("large ", 50_000)} {
			for _, w := range plainTransports {
				t.Run(r.name+"/"+size+"/"+w.name, func(t *testing.T) {
					t.Parallel()
					w.meet(t, r, []byte(text))
				})
			}
		}
	}
}

// This is TestPatterns over mutual TLS.
func TestPatternsOverTLS(t *testing.T) {
	ca := newAuthority(t)
	listener := map[string]any{mangos.OptionTLSConfig: ca.mutual("node1")}
	dialing := map[string]any{mangos.OptionTLSConfig: ca.mutual("node2")}
	dialing[mangos.OptionTLSConfig].(*tls.Config).ServerName = "node1"
	const stockTLS = "tls+tcp"
	for _, r := range roles {
		for _, w := range []transportPair{
			{"we listen", sp.SchemeTLS, stockTLS, listener, dialing},
			{"we dial", stockTLS, sp.SchemeTLS, listener, dialing},
			{"ours both", sp.SchemeTLS, sp.SchemeTLS, listener, dialing},
		} {
			t.Run(r.name+"/"+w.name, func(t *testing.T) {
				t.Parallel()
				w.meet(t, r, []byte(strings.Repeat("secret ", 50_000)))
			})
		}
	}
}

// meet exchanges text between a listener in role r and its peer.
func (w transportPair) meet(t *testing.T, r role, text []byte) {
	t.Helper()
	listens, dials := newActor(t, r, text, text), newActor(t, roleNamed(r.peer), text, text)
	dials.dial(w.dials, listens.bind(w.listens, w.listener), w.dialing)
	meet(listens, dials)
}

// meet runs the actors until each has received its message. The listener is closed last, because mangos' tcp has a
// data race if it is closed during a handshake.
func meet(listens *actor, dial ...*actor) {
	listens.start()
	for _, e := range dial {
		e.start()
	}
	listens.waitReceived()
	for _, e := range dial {
		e.waitReceived()
	}
	for _, e := range dial {
		e.close()
	}
	listens.close()
}

// Every peer receives the complete message.
func TestPatternsFanOut(t *testing.T) {
	for _, name := range []string{"pub", "bus", "star", "surveyor"} {
		for size, n := range map[string]int{"small": 10, "large": 300_000} {
			for _, w := range plainTransports {
				t.Run(name+"/"+size+"/"+w.name, func(t *testing.T) {
					t.Parallel()
					text := bytes.Repeat([]byte("x"), n)
					listens := newActor(t, roleNamed(name), text, text)
					addr := listens.bind(w.listens, w.listener)
					var dial []*actor
					for range 5 {
						e := newActor(t, roleNamed(listens.peer), text, text)
						e.dial(w.dials, addr, w.dialing)
						dial = append(dial, e)
					}
					meet(listens, dial...)
				})
			}
		}
	}
}

// Sending a request must not modify the copy that mangos keeps for retries.
func TestPatternsRequestIsSentAgain(t *testing.T) {
	ln := listenRaw(t)
	text := bytes.Repeat([]byte("again "), 20_000)
	e := newActor(t, roleNamed("req"), text, nil)
	if err := e.sock.SetOption(mangos.OptionRetryTime, soon); err != nil {
		t.Fatal(err)
	}
	e.dial(sp.Scheme, ln.Addr().String(), nil)
	e.wg.Go(func() { e.send() }) // returns when there is a connection
	for try := range 3 {
		c := ln.accept(protoRep)
		b, err := c.recv()
		if err != nil || len(b) < 4 || !bytes.Equal(b[4:], text) {
			t.Fatalf("try %d: got %d bytes, %v, want the original request", try, len(b), err)
		}
		_ = c.Close() // closes without replying
	}
}

func TestPatternsReconnect(t *testing.T) {
	text := []byte("hello")
	for _, name := range []string{"req", "push", "sub", "pair", "bus"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr := freeport.Addr(t)
			dials := newActor(t, roleNamed(name), text, text)
			if name == "req" {
				_ = dials.sock.SetOption(mangos.OptionRetryTime, 50*time.Millisecond)
			}
			dials.dial(sp.Scheme, addr, nil)
			dials.start()
			for life := range 3 {
				listens := newActor(t, roleNamed(dials.peer), text, text)
				if err := listens.sock.ListenOptions(sp.Scheme+"://"+addr, withLog(sp.Scheme, nil)); err != nil {
					t.Fatal(err)
				}
				listens.start()
				if listens.receives {
					testwait.Receive(t, fmt.Sprintf("listener %d receives", life), listens.received)
				} else {
					dials.waitReceived()
				}
				listens.close()
			}
		})
	}
}

// The transport honours mangos.OptionMaxRecvSize.
func TestPatternsMaxRecvSize(t *testing.T) {
	const limit = 100_000
	options := map[string]any{mangos.OptionMaxRecvSize: limit}
	for _, w := range []transportPair{
		{name: "listener", listens: sp.Scheme, dials: "tcp", listener: options},
		{name: "dialer", listens: "tcp", dials: sp.Scheme, dialing: options},
	} {
		t.Run(w.name, func(t *testing.T) {
			a, b := stock(t, pair.NewSocket), stock(t, pair.NewSocket)
			la, lb := &actor{t: t, sock: a}, &actor{t: t, sock: b}
			listens, dials := la, lb
			lb.dial(w.dials, la.bind(w.listens, w.listener), w.dialing)
			from, to := dials, listens
			if w.dialing != nil {
				from, to = listens, dials
			}
			if err := from.sock.Send(make([]byte, limit)); err != nil {
				t.Fatal(err)
			}
			if got, err := to.sock.Recv(); err != nil || len(got) != limit {
				t.Fatalf("got %d bytes, %v, want %d bytes", len(got), err, limit)
			}
			if err := from.sock.Send(make([]byte, limit+1)); err != nil {
				t.Fatal(err)
			}
			// The oversized message is dropped, and messages on the next connection arrive.
			go func() {
				for from.sock.Send([]byte("next")) == nil {
					time.Sleep(20 * time.Millisecond)
				}
			}()
			if got, err := to.sock.Recv(); err != nil || string(got) != "next" {
				t.Errorf("got %d bytes, %v, want \"next\"", len(got), err)
			}
		})
	}
}

// Every role that nngcat and nanocat support is tested in both dial directions.
func TestPatternsWithForeignPrograms(t *testing.T) {
	testwait.LongOnly(t) // test/interop/matrix has the short form
	t.Parallel()
	eachCat(t, func(t *testing.T, c cat) {
		for _, r := range roles {
			flag := c.flag(r.peer)
			if flag == "" {
				continue
			}
			t.Run(r.name, func(t *testing.T) {
				t.Parallel()
				ours := newActor(t, r, []byte("from us"), []byte("from them"))
				c.meet(t, ours, flag, c.dial, "tcp://"+ours.bind(sp.Scheme, nil))
			})
			t.Run(r.name+" dials", func(t *testing.T) {
				t.Parallel()
				ours := newActor(t, r, []byte("from us"), []byte("from them"))
				url := "tcp://" + freeport.Addr(t)
				ours.dial(sp.Scheme, hostport(url), nil)
				c.meet(t, ours, flag, c.listen, url)
			})
		}
	})
}

// flag returns the tool's flag for role, or "" if the role is not tested with that tool.
func (c cat) flag(role string) string {
	switch {
	case role == "star", role == "pair1" && c.name == "nanocat", role == "bus" && c.name == "nngcat":
		return ""
	case role == "pair" && c.name == "nngcat":
		return "--pair0"
	}
	return "--" + role
}

// meet exchanges messages between ours and the tool, which dials or listens according to how.
func (c cat) meet(t *testing.T, ours *actor, flag, how, url string) {
	t.Helper()
	ours.start()
	args := []string{flag, how, url}
	if roleNamed(ours.peer).receives {
		args = append(args, "--ascii")
	}
	switch ours.peer {
	case "pull", "sub":
	case "rep", "respondent":
		args = append(args, "--data", "from them")
	case "surveyor": // a survey ends after a second, and nngcat can hang if the next begins at that moment
		args = append(args, "--data", "from them", "--interval", "2")
	default:
		args = append(args, "--data", "from them", "--interval", "1")
	}
	output, _ := c.run(t, args...)
	ours.waitReceived()
	if roleNamed(ours.peer).receives {
		testwait.For(t, "the tool prints the message", func() bool { return strings.Contains(output(), "from us") })
	}
}
