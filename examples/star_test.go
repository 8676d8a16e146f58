//go:build integration

package examples

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestStar(t *testing.T) {
	ex := newExample(t, "star")
	node1 := ex.Run("middle", "node1", "--bind", "127.0.0.1:0", "--interval", "20ms")
	addr := node1.Await(`^node1 is at (\S+)`)[1]
	node2 := ex.Run("arm", "node2", "--join", addr, "--interval", "20ms")
	node3 := ex.Run("arm", "node3", "--join", addr, "--interval", "20ms")
	for _, heard := range []struct {
		by   *harness.Process
		from string
	}{{node1, "node2"}, {node1, "node3"}, {node2, "node1"}, {node2, "node3"}, {node3, "node1"}, {node3, "node2"}} {
		heard.by.Await(`^` + heard.from + `: \d+\.\d °C$`)
	}
	for i, p := range []*harness.Process{node3, node2, node1} {
		p.Interrupt()
		if name := []string{"node3", "node2", "node1"}[i]; strings.Contains(p.End(0), name+": ") {
			t.Errorf("%s received its own message: %s", name, p.Out())
		}
	}
}

func TestStarWithCommandLine(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "star")
	addr := ex.Agent("node1").Addr
	middle := ex.Parley("sp", "star", "--listen", "weather")
	middle.Await(`offering weather`)
	arm := ex.Run("arm", "node2", "--join", addr, "--interval", "20ms")
	middle.Await(`^node2: \d+\.\d °C$`)
	other := ex.Parley("sp", "star", "--dial", "weather", "-D", "hot", "--interval", "0.02")
	arm.Await(`^hot$`) // forwarded by the middle node
	other.Await(`^node2: `)
	arm.Interrupt()
	arm.End(0)
}
