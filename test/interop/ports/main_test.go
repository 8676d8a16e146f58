//go:build integration && unix

// Package ports tests connections to ordinary programs by name, through real agents and commands.
package ports

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// site is a cluster with identities. Its first agent is called home.
type site struct {
	*harness.Machine
	t    *testing.T
	home *harness.Agent
}

func newSite(t *testing.T) *site {
	t.Parallel()
	s := &site{Machine: harness.NewMachine(t), t: t}
	s.Env = append(s.Env, "PARLEY_PROFILE=lan")
	s.Parley("ca", "init").End(0)
	s.home = s.agent("home", "")
	return s
}

// agent starts or restarts an agent with a configuration file.
func (s *site) agent(name, config string, flags ...string) *harness.Agent {
	s.t.Helper()
	if _, err := os.Stat(s.path(name)); err != nil {
		s.Parley("ca", "issue", "--ca", "ca", name).End(0)
	}
	flags = append(flags, "--identity", name, "--config", s.save(name+".toml", config))
	if s.home == nil {
		return s.Agent(name, flags...)
	}
	a := s.Agent(name, append(flags, "--join", s.home.Addr)...)
	s.home.WaitStatus("alive", name)
	return a
}

func (s *site) path(name string) string { return filepath.Join(s.Dir, name) }

func (s *site) save(name, text string) string {
	s.t.Helper()
	s.must(os.WriteFile(s.path(name), []byte(text), 0o600))
	return s.path(name)
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// wantOutput runs a command at an agent and checks its exit code and output.
func (s *site) wantOutput(a *harness.Agent, code int, pattern string, args ...string) {
	s.t.Helper()
	stdout, stderr, got := a.Run(args...)
	if got != code || !regexp.MustCompile(pattern).MatchString(stdout+stderr) {
		s.t.Fatalf("%q exited with %d and %q; want %d and %q", args, got, stdout+stderr, code, pattern)
	}
}

func offer(name, to string) string { return fmt.Sprintf("[[port]]\nname = %q\nto = %q\n", name, to) }

// listen runs "parley connect --listen" at home.
func (s *site) listen(node, name string) (_ *harness.Process, addr string) {
	p := s.home.Parley("connect", node, name, "--listen", "0")
	return p, p.Await(`listening at (127\.0\.0\.1:\d+)`)[1]
}

// echo serves l until the test finishes. It echoes its input and appends name at EOF.
func (s *site) echo(l net.Listener, name string) {
	var serving sync.WaitGroup
	s.t.Cleanup(serving.Wait)
	s.t.Cleanup(func() { l.Close() })
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				if _, err := io.Copy(conn, struct{ io.Reader }{conn}); err == nil {
					io.WriteString(conn, name)
				}
			}()
		}
	})
}

// program starts echo at a unix socket, and returns its path.
func (s *site) program(name string) string {
	l, err := net.Listen("unix", s.path(name+".socket"))
	s.must(err)
	s.echo(l, name)
	return l.Addr().String()
}

// open connects to echo and completes one round trip.
func (s *site) open(addr string) *net.TCPConn {
	s.t.Helper()
	conn, err := net.Dial("tcp", addr)
	s.must(err)
	s.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(testwait.Limit))
	conn.Write([]byte{1})
	_, err = conn.Read(make([]byte, 1))
	s.must(err)
	return conn.(*net.TCPConn)
}

func (s *site) wantProgram(conn *net.TCPConn, program string) {
	s.t.Helper()
	s.must(conn.CloseWrite())
	if got, err := io.ReadAll(conn); string(got) != program || err != nil {
		s.t.Fatalf("read after CloseWrite = %q, %v; want %q", got, err, program)
	}
}

func (s *site) wantReset(conn net.Conn) {
	s.t.Helper()
	if _, err := io.ReadAll(conn); !errors.Is(err, syscall.ECONNRESET) {
		s.t.Fatalf("read error = %v, want a reset", err)
	}
}
