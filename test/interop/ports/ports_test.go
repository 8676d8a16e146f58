//go:build integration && unix

package ports

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestConnectReportsReasonForFailure(t *testing.T) {
	s := newSite(t)
	far := s.agent("server", offer("web", s.program("web"))+offer("admin", s.program("admin"))+offer("db", s.path("db.socket")))
	s.save("server/policy", "node:* dial web\nnode:* dial db\nnode:* dial shh\nnode:* dial 22\n")
	s.wantOutput(far, 0, "reloaded", "reload")

	s.wantOutput(s.home, 0, "^web$", "connect", "server", "web")
	s.wantOutput(s.home, 3, "did you mean server", "connect", "servr", "web")
	s.wantOutput(s.home, 3, "no members", "connect", "@none", "web")
	s.wantOutput(s.home, 7, "does not offer that port, only db, web;", "connect", "server", "shh")
	s.wantOutput(s.home, 7, "does not offer that port", "connect", "server", "22")
	s.wantOutput(s.home, 1, "specify the name", "connect", "server", "127.0.0.1:22")
	s.wantOutput(s.home, 8, "node:home dial admin", "connect", "server", "admin")
	s.wantOutput(s.home, 8, "already offers the port web", "expose", "--agent", "server", "web", "1")

	const finding = "Nothing is listening behind the port db of server"
	if out, _, _ := s.home.Run("doctor"); !strings.Contains(out, finding) {
		t.Errorf("doctor did not report the missing listener:\n%s", out)
	}
	s.wantOutput(s.home, 7, "nothing is listening at its target: no such file or directory;", "connect", "server", "db")
	waiting := s.home.Parley("connect", "--wait", "server", "db")
	waiting.EndOfInput()
	s.program("db")
	waiting.End(0)
	if out, _, _ := s.home.Run("doctor"); strings.Contains(out, finding) {
		t.Errorf("doctor still reports the missing listener:\n%s", out)
	}
	s.wantOutput(s.home, 0, `gossip .*\nport +db, .*\nport +web, `, "info", "server")

	// A new policy resets the connections that it no longer allows.
	_, addr := s.listen("server", "web")
	conn := s.open(addr)
	s.save("server/policy", "node:* dial db\n")
	s.wantOutput(far, 0, "reloaded", "reload")
	s.wantReset(conn)
}

func TestReloadKeepsConnections(t *testing.T) {
	s := newSite(t)
	addr := freeport.Addr(t)
	listens := func(addr string) string {
		return fmt.Sprintf("[[port]]\nname = 'web'\nnode = '@web'\nlisten = %q\n", addr)
	}
	reload := func(config string, code int, pattern string) {
		t.Helper()
		s.save("home.toml", config)
		s.wantOutput(s.home, code, pattern, "reload")
	}
	const inGroup = "group = 'web'\n"
	reload(offer("web", s.program("old"))+inGroup+listens(addr), 0, "")
	first := s.open(addr)
	reload(offer("web", s.program("new"))+inGroup+listens(addr), 0, "")

	reload(listens(s.home.Addr), 1, "old configuration remains.*in use")
	reload(offer("web", "1")+offer("web", "2"), 1, "already uses web")
	reload(offer("web", "http://localhost:80"), 1, "is a URL")
	reload("[[port]]\nname = 'web'\nlisten = 80\n", 1, `"node" and "listen"`)
	second := s.open(addr)

	reload("", 0, "")
	s.wantOutput(s.home, 3, "no members", "connect", "@web", "web")
	s.wantProgram(first, "old")
	s.wantProgram(second, "new")
}

func TestConnectionsWhenProcessesExit(t *testing.T) {
	s := newSite(t)
	far := s.agent("server", "", "--grace", "5m")
	expose := far.Parley("expose", "web", s.program("web"))
	expose.Await("offering web")
	listener, addr := s.listen("server", "web")

	// A graceful shutdown waits for open connections.
	conn := s.open(addr)
	far.Signal(syscall.SIGTERM)
	expose.Await("waiting for the agent")
	s.wantProgram(conn, "web")
	far.End(0)

	restart := func() {
		far = s.agent("server", "", "--grace", "1s")
		s.wantOutput(s.home, 0, "web", "connect", "--wait", "server", "web")
		conn = s.open(addr)
	}
	restart()
	far.Signal(syscall.SIGTERM)
	s.wantReset(conn)
	far.Await("reset 1 connection still open")
	listener.Await("web with server was interrupted")
	far.Wait()

	restart()
	other, otherAddr := s.listen("server", "web")
	ofOther := s.open(otherAddr)
	other.Kill()
	s.wantReset(ofOther)

	stdio := s.home.Parley("connect", "server", "web")
	stdio.Type("hello")
	stdio.Await("hello")
	s.home.Kill()
	s.wantReset(conn)
	stdio.End(2)
	expose.Interrupt()
	expose.End(0)
}

func TestGoServiceAndNoAgent(t *testing.T) {
	s := newSite(t)
	s.Parley("ca", "issue", "--ca", "ca", "service", "me").End(0)
	security, err := cluster.LoadSecurity(s.path("service"))
	s.must(err)
	node, err := parley.Start(parley.Config{Cluster: cluster.Config{
		Bind: "127.0.0.1:0", Security: security, Logger: slog.New(slog.DiscardHandler),
	}})
	s.must(err)
	defer node.Close()
	l, err := node.Listen("web")
	s.must(err)
	s.echo(l, "service")
	s.must(node.Cluster.JoinWait(t.Context(), s.home.Addr))

	s.Parley("context", "add", "prod", "--join", s.home.Addr, "--identity", "me").End(0)
	body := strings.Repeat("0123456789", 100_000)
	for _, way := range [][]string{{"--agent", "home"}, {"--context", "prod"}} {
		p := s.Parley(append([]string{"connect", "--wait", "service", "web"}, way...)...)
		p.Type(body)
		p.EndOfInput()
		if got := p.End(0); got != body+"service" {
			t.Errorf("with %s, got %d bytes back, want %d", way, len(got), len(body+"service"))
		}
	}

	s.home.Parley("expose", "web", s.path("web.socket")).Await("offering")
	if _, err := node.Dial(t.Context(), "home", "web"); !errors.Is(err, netconn.ErrNoListener) || !strings.Contains(err.Error(), "nothing is listening") {
		t.Errorf("Dial without a program = %v, want ErrNoListener", err)
	}
	s.program("web")
	conn, err := node.Dial(t.Context(), "home", "web")
	s.must(err)
	defer conn.Close()
	s.must(conn.(*netconn.Conn).CloseWrite())
	if got, err := io.ReadAll(conn); string(got) != "web" || err != nil {
		t.Errorf("read %q, %v; want web", got, err)
	}
}

// A forwarded control socket cannot pass descriptors. The test forwards it through another agent's port.
func TestThroughAForwardedControlSocket(t *testing.T) {
	s := newSite(t)
	far := s.agent("server", offer("control", s.path("server.control")), "--socket", s.path("server.control"))
	s.home.Parley("connect", "server", "control", "--listen", "./forwarded").Await("listening")
	s.Parley("expose", "--socket", "forwarded", "web", s.program("web")).Await("offering")
	addr := s.Parley("connect", "--socket", "forwarded", "server", "web", "--listen", "0").Await(`listening at (\S+)`)[1]
	s.wantProgram(s.open(addr), "web")
	conn := s.open(addr)
	far.Kill()
	s.wantReset(conn)
}

func TestFrozenMemberIsSkipped(t *testing.T) {
	s := newSite(t)
	frozen := s.agent("frozen", offer("other", s.program("other"))).Parley("expose", "web", s.program("frozen"), "--group", "web")
	frozen.Await("offering")
	s.wantOutput(s.home, 0, "frozen", "connect", "--wait", "@web", "web")
	frozen.Signal(syscall.SIGSTOP)
	s.home.Parley("expose", "web", s.program("well"), "--group", "web").Await("offering")
	for range 4 {
		s.wantOutput(s.home, 0, "well", "connect", "@web", "web")
	}
	s.wantOutput(s.home, 0, "other", "connect", "frozen", "other")
}

func TestNoIdentityBeyondLoopback(t *testing.T) {
	t.Parallel()
	m := harness.NewMachine(t)
	m.Host = harness.QuickHosts(t, 1)[0]
	for _, args := range [][]string{
		{"agent", "--bind", m.Host.IP},
		{"connect", "--join", m.Host.IP, "server", "web"},
	} {
		p := m.Parley(args...)
		p.End(8)
		p.Await("--insecure")
	}
}
