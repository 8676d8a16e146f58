//go:build integration && unix

package processes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A backlog is a series of numbered messages for a command that blocks until release is called.
type backlog struct {
	t     *testing.T
	file  string // lists the numbers that were handled
	count int
}

func newBacklog(t *testing.T, count int) backlog {
	return backlog{t, filepath.Join(t.TempDir(), "handled"), count}
}

func (b backlog) command() string {
	return fmt.Sprintf(`f=%q; : >>"$f"; while [ -e "$f" ] && [ ! -e "$f.go" ]; do sleep 0.05; done; cut -d" " -f1 >>"$f"`, b.file)
}

// lines returns a line for each number.
func (b backlog) lines(padding int) string {
	var all strings.Builder
	for i := range b.count {
		fmt.Fprintf(&all, "%d%s\n", i, strings.Repeat(" ", padding))
	}
	return all.String()
}

// send returns once all messages are accepted and the command has received the first.
func (b backlog) send(from *harness.Agent, size int, args ...string) {
	p := from.Parley(append(args, "--lines", "--timeout", "2m")...)
	p.Type(b.lines(size))
	p.EndOfInput()
	p.End(0)
	testwait.For(b.t, "the command runs", func() bool {
		_, err := os.Stat(b.file)
		return err == nil
	})
}

func (b backlog) release() { writeFile(b.t, b.file+".go", "") }

// wantHandled waits for the last message, and checks that each was handled once and in order.
func (b backlog) wantHandled() {
	b.t.Helper()
	var handled []byte
	testwait.For(b.t, "the last message is handled", func() bool {
		handled, _ = os.ReadFile(b.file)
		return strings.HasSuffix(string(handled), fmt.Sprintln(b.count-1))
	})
	if string(handled) != b.lines(0) {
		b.t.Errorf("want %d messages handled once and in order, got %s", b.count, strings.Fields(string(handled)))
	}
}

func writeFile(t *testing.T, path, text string) {
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Every accepted message is handled when the receiving listeners or agent shut down gracefully.
func TestReceiverStopsUnderABacklog(t *testing.T) {
	t.Parallel()
	for _, what := range []string{"listeners", "agent"} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			m := harness.NewMachine(t)
			from := m.Agent("from")
			to := m.Agent("to", "--join", from.Addr, "--grace", "2m")
			pushes, events := newBacklog(t, 30), newBacklog(t, 30)
			listener, subscriber := receive(to, pushes, events)
			watchers := []*harness.Process{to.Parley("listen", "--watch", "--count", "30"), to.Parley("subscribe", "events", "--count", "30")}
			for _, p := range watchers {
				p.Await("listening|watching|subscribed")
			}
			pushes.send(from, 1, "push", "to", "--topic", "jobs", "--wait")
			events.send(from, 1, "publish", "events")
			for _, p := range watchers {
				p.End(0) // all have arrived at the node
			}

			stopping := []*harness.Process{listener, subscriber}
			if what == "agent" {
				stopping = []*harness.Process{to.Process}
			}
			for _, p := range stopping {
				p.Signal(syscall.SIGTERM)
				p.Await("waiting for|leaving|stopping")
			}
			pushes.release()
			events.release()
			for _, p := range stopping {
				p.End(0)
			}
			pushes.wantHandled()
			events.wantHandled()
		})
	}
}

func receive(a *harness.Agent, pushes, events backlog) (listener, subscriber *harness.Process) {
	listener = a.Parley("listen", "--topic", "jobs", "--grace", "2m", "--exec", pushes.command())
	subscriber = a.Parley("subscribe", "events", "--grace", "2m", "--exec", events.command())
	listener.Await("listening")
	subscriber.Await("subscribed")
	return listener, subscriber
}

// The pushes exceed the listener's queue, so the rest are in a home's buffers when it shuts down.
func TestHomesRestartUnderABacklog(t *testing.T) {
	t.Parallel()
	m := harness.NewMachine(t)
	m.Parley("ca", "issue", "--init", "home0", "home1", "from", "to").End(0)
	start := func(name string, flags ...string) *harness.Agent {
		return m.Agent(name, append(flags, "--identity", name, "--grace", "2s")...)
	}
	homes := []*harness.Agent{start("home0")}
	homes = append(homes, start("home1", "--join", homes[0].Addr))
	from, to := start("from", "--leaf", "--join", homes[0].Addr), start("to", "--leaf", "--join", homes[0].Addr)
	from.WaitStatus("alive", "to", "home1")
	to.WaitStatus("alive", "from", "home1")
	pushes, events := newBacklog(t, 62), newBacklog(t, 20)
	receive(to, pushes, events)
	pushes.send(from, 250<<10, "push", "to", "--topic", "jobs", "--wait")
	events.send(from, 250<<10, "publish", "events")

	for i, home := range homes {
		home.Signal(syscall.SIGTERM)
		home.Wait()
		homes[i] = start(home.Name, "--join", homes[1-i].Addr)
		from.WaitStatus("alive", home.Name)
		to.WaitStatus("alive", home.Name)
	}
	pushes.release()
	events.release()
	pushes.wantHandled()
	events.wantHandled()
}
