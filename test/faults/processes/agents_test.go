//go:build integration && unix

package processes

import (
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// One of three agents is killed, hangs or leaves. The others notice, and sends to it fail as not delivered until it
// returns.
func TestAgentOutageAndReturn(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		signal syscall.Signal
		status string
	}{
		{"killed", syscall.SIGKILL, "failed"},
		{"suspended", syscall.SIGSTOP, "failed"},
		{"leaves", syscall.SIGINT, "left"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			m := harness.NewMachine(t)
			node1 := m.Agent("node1")
			node2 := m.Agent("node2", "--join", node1.Addr)
			node3 := m.Agent("node3", "--join", node1.Addr)
			others := []*harness.Agent{node1, node3}
			inbox := node2.Listen()
			reached := func(text string) {
				t.Helper()
				for _, a := range others {
					a.WaitStatus("alive", "node2")
					a.Parley("send", "node2", text+a.Name, "--timeout", "1m").End(0)
					inbox.Await(text + a.Name)
				}
			}
			reached("hello from ")

			node2.Signal(tt.signal)
			for _, a := range others {
				a.WaitStatus(tt.status, "node2")
			}
			if _, errs, code := node1.Run("send", "node2", "anybody there?"); code != 4 || !strings.Contains(errs, "NOT DELIVERED") {
				t.Errorf("send to a node that has %s: exit code %d: %s; want 4 and NOT DELIVERED", tt.status, code, errs)
			}

			if tt.signal == syscall.SIGSTOP {
				node2.Signal(syscall.SIGCONT)
			} else {
				if code := node2.Wait(); tt.signal == syscall.SIGINT && code != 0 {
					t.Errorf("node2 left with exit code %d", code)
				}
				inbox.Kill()
				inbox = m.Agent("node2", "--join", node3.Addr).Listen() // on another port
			}
			reached("welcome back from ")
		})
	}
}
