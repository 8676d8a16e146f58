package examples

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// inOrder waits until p has printed the lines in this order, possibly among others.
func inOrder(p *harness.Process, lines ...string) { p.Await(strings.Join(lines, `$(?s:.*)`) + "$") }

func TestPingpong(t *testing.T) {
	ex := newExample(t, "pingpong")
	node1 := ex.Run("node1", "--cluster", filepath.Base(ex.Dir), "--bind", "127.0.0.1:0")
	addr := node1.Await(`node1 listens on (\S+)`)[1]
	node2 := ex.Run("node2", "--cluster", filepath.Base(ex.Dir), "--join", addr, "--interval", "50ms")
	// A ping is repeated if its pong takes longer than the interval.
	inOrder(node2, "node2 joined "+addr,
		"node2 -> node1  ping 1", "node2 <- node1  pong 2",
		"node2 -> node1  ping 3", "node2 <- node1  pong 4")
	inOrder(node1,
		"node1 <- node2  ping 1", "node1 -> node2  pong 2",
		"node1 <- node2  ping 3", "node1 -> node2  pong 4")

	out := ex.Run("node3", "--cluster", filepath.Base(ex.Dir), "--join", addr, "--interval", "50ms", "--count", "3").End(0)
	if strings.Count(out, "pong") != 3 || !strings.HasSuffix(out, "node3 left\n") {
		t.Errorf("with --count 3: got\n%s\nwant 3 pongs and a leave", out)
	}
}

// A third node receives the broadcasts of two others, and none of their direct messages.
func TestPingpongBystander(t *testing.T) {
	t.Parallel()
	for _, via := range []string{"unicast", "reliable", "gossip"} {
		t.Run(via, func(t *testing.T) {
			ex := newExample(t, "pingpong")
			node1 := ex.Run("node1", "--cluster", filepath.Base(ex.Dir), "--bind", "127.0.0.1:0", "--via", via)
			addr := node1.Await(`node1 listens on (\S+)`)[1]
			node3 := ex.Run("node3", "--cluster", filepath.Base(ex.Dir), "--join", addr, "--via", via, "--interval", "1h")
			node3.Await(`node3 joined`)
			node2 := ex.Run("node2", "--cluster", filepath.Base(ex.Dir), "--join", addr, "--via", via, "--interval", "100ms")
			node2.Await(`node2 <- node1  pong 2`)
			if via != "unicast" {
				node3.Await(`node3 <- node2  ping \d+`)
				node3.Await(`node3 <- node1  pong \d+`)
			}
			if via == "reliable" {
				node2.Await(`node2    ping \d+ handled by \[node1 node3\]`)
			}
			node3.Interrupt()
			if out := node3.End(0); via == "unicast" && strings.Contains(out, "<-") {
				t.Errorf("node3 received a message for another node:\n%s", out)
			}
		})
	}
}
