package harness

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// Machine isolates the processes of a test. They share a cluster name and a
// directory for control sockets, and see none of the user's agents or settings.
type Machine struct {
	Dir     string   // working directory; its path is short enough for sockets
	Env     []string // environment; later entries override earlier ones
	Host    *Host    // network namespace; nil means that of the test
	Program string   // path of the parley command; empty means that of [Build]

	t testing.TB
}

// NewMachine returns a Machine whose directory is removed when the test ends.
func NewMachine(t testing.TB) *Machine {
	t.Helper()
	dir, err := os.MkdirTemp("", "pn")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return &Machine{t: t, Dir: dir, Env: environment(
		"XDG_RUNTIME_DIR="+dir,
		"XDG_STATE_HOME="+filepath.Join(dir, ".state"),
		"XDG_CONFIG_HOME="+filepath.Join(dir, ".config"),
		"PARLEY_SOCKET_DIR="+filepath.Join(dir, "parley"),
		"PARLEY_PROFILE=lan",                 // the local profile marks an agent as failed after a 3 s stall
		"PARLEY_TIMEOUT=1m",                  // a loaded machine can miss the default
		"PARLEY_CLUSTER="+filepath.Base(dir), // other tests reuse the ports of stopped nodes
	)}
}

// environment returns the test's environment without Parley's variables, followed by more.
func environment(more ...string) []string {
	env := slices.DeleteFunc(os.Environ(), func(kv string) bool {
		return strings.HasPrefix(kv, "PARLEY_") || strings.HasPrefix(kv, "XDG_RUNTIME_DIR=") ||
			strings.HasPrefix(strings.ToUpper(kv), "NO_PROXY=")
	})
	// By default, the race detector makes each process sleep for a second at exit.
	env = append(env, "GORACE="+strings.TrimSpace(os.Getenv("GORACE")+" atexit_sleep_ms=0"))
	return slices.Clip(append(env, more...))
}

func (m *Machine) Start(path string, args ...string) *Process {
	m.t.Helper()
	cmd := m.Host.Command(path, args...)
	cmd.Dir, cmd.Env = m.Dir, m.Env
	return Launch(m.t, cmd)
}

// StartOnTerminal is like Start, but standard output is a terminal, whose text goes to [Process.Err].
func (m *Machine) StartOnTerminal(path string, args ...string) *Process {
	m.t.Helper()
	screen, tty := OpenTerminal(m.t)
	defer tty.Close()
	cmd := m.Host.Command(path, args...)
	cmd.Dir, cmd.Env, cmd.Stdout = m.Dir, m.Env, tty
	return LaunchWithScreen(m.t, cmd, screen)
}

func (m *Machine) Parley(args ...string) *Process {
	m.t.Helper()
	if m.Program != "" {
		return m.Start(m.Program, args...)
	}
	return m.Start(Build(m.t), args...)
}

type Agent struct {
	*Process
	Name string // node name
	Addr string // gossip address

	client Machine // runs commands against this agent
}

// Agent starts an agent and waits until it is ready. Without --bind among the
// flags it gets a free loopback port.
func (m *Machine) Agent(name string, flags ...string) *Agent {
	m.t.Helper()
	ready := filepath.Join(m.Dir, rand.Text()+".ready")
	args := append([]string{"agent", "--name", name, "--ready-file", ready}, flags...)
	if !slices.Contains(flags, "--bind") {
		args = append(args, "--bind", "127.0.0.1:0")
	}
	a := &Agent{Process: m.Parley(args...), Name: name, client: *m}
	a.client.Env = append(slices.Clip(m.Env), "PARLEY_AGENT="+name)
	a.Addr = a.AwaitReady(ready)
	return a
}

// AwaitReady waits for the --ready-file of an agent and returns the gossip address in it.
func (p *Process) AwaitReady(file string) (addr string) {
	p.t.Helper()
	p.Until("the ready file", func() bool {
		text, _ := os.ReadFile(file)
		for line := range strings.Lines(string(text)) {
			if v, ok := strings.CutPrefix(line, "addr="); ok {
				addr = strings.TrimSpace(v)
			}
		}
		return addr != ""
	})
	return addr
}

// Parley starts a parley command that uses this agent.
func (a *Agent) Parley(args ...string) *Process {
	a.t.Helper()
	return a.client.Parley(args...)
}

// Run runs a parley command with empty input, and waits for it to exit.
func (a *Agent) Run(args ...string) (stdout, stderr string, code int) {
	a.t.Helper()
	p := a.Parley(args...)
	p.EndOfInput()
	code = p.Wait()
	return p.Out(), p.Err(), code
}

// Listen attaches a "parley listen" that prints the messages of all topics.
func (a *Agent) Listen() *Process {
	a.t.Helper()
	p := a.Parley("listen", "--topic", "*")
	p.Await("listening at " + a.Name)
	return p
}

// Member is a line of "parley members --json".
type Member struct{ Name, Addr, Status string }

func (a *Agent) Members() map[string]Member {
	a.t.Helper()
	all := make(map[string]Member)
	for line := range strings.Lines(a.Parley("members", "--json").End(0)) {
		var m Member
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			a.t.Fatalf("%s: %v in %s", a.Name, err, line)
		}
		all[m.Name] = m
	}
	return all
}

// WaitStatus waits until the agent lists all the named nodes with that status.
func (a *Agent) WaitStatus(status string, names ...string) {
	a.t.Helper()
	a.Until(fmt.Sprint(names, " are ", status), Paced(func() bool {
		members := a.Members()
		return !slices.ContainsFunc(names, func(name string) bool { return members[name].Status != status })
	}))
}

// Paced wraps ok to sleep with exponential backoff after each false result. Use it for conditions that start a
// process.
func Paced(ok func() bool) func() bool {
	pause := 20 * time.Millisecond
	return func() bool {
		if ok() {
			return true
		}
		time.Sleep(pause)
		pause = min(2*pause, 250*time.Millisecond)
		return false
	}
}
