package client_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(withExampleAgent{m})) }

// withExampleAgent stops the examples' agent after the tests, and before the check for leaked goroutines.
type withExampleAgent struct{ *testing.M }

func (m withExampleAgent) Run() int {
	code := m.M.Run()
	stopExampleAgent()
	return code
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

var stopExampleAgent = func() {}

// useExampleAgent starts the agent "shop", which all examples share, and makes it the default agent.
var useExampleAgent = sync.OnceFunc(func() {
	dir, err := os.MkdirTemp("", "pn")
	check(err)
	path := filepath.Join(dir, "shop.sock")
	check(os.Setenv("PARLEY_SOCKET", path))
	check(os.Unsetenv("PARLEY_AGENT"))
	agent := exec.Command("go", "run", "../cmd/parley", "agent", "--name", "shop", "--cluster", filepath.Base(dir),
		"--bind", "127.0.0.1:0", "--data-dir", filepath.Join(dir, "data"), "--map", "flags")
	check(agent.Start())
	conn := agentconn.New(path)
	defer conn.Close()
	stopExampleAgent = sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
		defer cancel()
		if conn.Leave(ctx) != nil {
			_ = agent.Process.Kill()
		}
		conn.Close()
		_ = agent.Wait()
		_ = os.RemoveAll(dir)
	})
	ctx, cancel := context.WithTimeout(context.Background(), 10*testwait.Limit) // the program may have to be compiled
	defer cancel()
	_, err = agentconn.AwaitAgent(ctx, path, "")
	check(err)
})

// node is an agent process that a test can restart.
type node struct {
	*harness.Agent
	t       *testing.T
	machine *harness.Machine
	name    string
	flags   []string
	log     harness.Buffer // log output of the node's clients
}

// newNode returns a node that has not been started.
func newNode(t *testing.T, m *harness.Machine, name string, flags ...string) *node {
	return &node{t: t, machine: m, name: name, flags: append(flags, "--data-dir", name+".data", "--map", "flags")}
}

// startNode marks the test as parallel, starts the node "a", and returns the node and a client connected to it.
func startNode(t *testing.T, flags ...string) (*node, *client.Client) {
	t.Parallel()
	n := newNode(t, harness.NewMachine(t), "a", flags...).start()
	return n, n.client()
}

func (n *node) start() *node {
	n.Agent = n.machine.Agent(n.name, n.flags...)
	return n
}

func (n *node) kill() {
	n.Kill()
	<-n.Done()
}

func (n *node) stop() {
	n.Interrupt()
	n.Wait()
}

func (n *node) socket() string { return filepath.Join(n.machine.Dir, "parley", n.name+".sock") }

func (n *node) client() *client.Client { return n.clientWith(client.Config{Socket: n.socket()}) }

func (n *node) clientWith(cfg client.Config) *client.Client {
	if cfg.Timeout == 0 {
		cfg.Timeout = testwait.Limit
	}
	cfg.Logger = slog.New(slog.NewTextHandler(&n.log, nil))
	c := must(client.New(cfg))
	n.t.Cleanup(func() { _ = c.Close() })
	return c
}

// eachExit runs test twice: once with a graceful shutdown of the agent, and once with a crash.
func eachExit(t *testing.T, test func(t *testing.T, exit func(*node))) {
	t.Parallel()
	t.Run("graceful", func(t *testing.T) { test(t, (*node).stop) })
	t.Run("killed", func(t *testing.T) { test(t, (*node).kill) })
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// inBackground runs call in a goroutine, and returns a function that waits for the call's error.
func inBackground(t *testing.T, call func() error) (wait func() error) {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return func() error {
		t.Helper()
		return testwait.Receive(t, "the call returns", result)
	}
}

// wantError checks that err is a *client.Error that matches all targets, and that it matches no outcome error, such as
// ErrNotDelivered, that is not among them.
func wantError(t *testing.T, err error, targets ...error) {
	t.Helper()
	if !errors.As(err, new(*client.Error)) {
		t.Fatalf("got %v, want a *client.Error that matches %v", err, targets)
	}
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Errorf("%q does not match %q", err, target)
		}
	}
	for _, outcome := range []error{client.ErrNotDelivered, client.ErrHandlerFailed, client.ErrUnknownOutcome} {
		if errors.Is(err, outcome) && !errors.Is(errors.Join(targets...), outcome) {
			t.Errorf("%q unexpectedly matches %q", err, outcome)
		}
	}
}

func codeOf(err error) string {
	if e, ok := errors.AsType[*client.Error](err); ok {
		return e.Code
	}
	return ""
}

func echo(_ context.Context, m client.Message) ([]byte, error) { return m.Body, nil }

// A gate provides handlers that block until the test closes opened, or until their context is canceled.
type gate struct {
	entered  chan client.Message
	canceled chan client.Message
	opened   chan struct{}
}

func newGate() *gate {
	return &gate{make(chan client.Message, 1000), make(chan client.Message, 1000), make(chan struct{})}
}

func (g *gate) handle(ctx context.Context, m client.Message) ([]byte, error) {
	g.entered <- m
	select {
	case <-g.opened:
		return m.Body, nil
	case <-ctx.Done():
		g.canceled <- m
		return nil, ctx.Err()
	}
}

func (g *gate) receive(ctx context.Context, m client.Message) error {
	_, err := g.handle(ctx, m)
	return err
}
