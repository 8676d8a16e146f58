//go:build integration

package released

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Nodes before 0.3 do not support named connections. Dialing such a node returns ErrUnsupported, and dialing its group
// selects another member. The old node keeps working and logs no warning.
func TestDialToReleasedNodeIsUnsupported(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v03, func(t *testing.T, r release) {
		m, current := newMachine(t, "shop"), harness.Build(t)
		m.Start(current, "ca", "init").End(0)
		m.Start(current, "ca", "issue", "old", "today").End(0)
		old := startMember(t, m, r.build(t), "old", "--tag", "role=web")
		today := startEmbeddedPeer(t, old, "today")

		for _, target := range []string{"old", "@role=web"} {
			_, err := today.Dial(t.Context(), target, "http")
			if !errors.Is(err, netconn.ErrUnsupported) {
				t.Fatalf("Dial(%s) returned %v, want ErrUnsupported", target, err)
			}
			contains(t, err.Error(), "dial http of "+target, "old", "older release (upgrade it)")
		}

		check(t, today.Cluster.SetTags(map[string]string{"role": "web"}))
		ln, err := today.Listen("http")
		check(t, err)
		go acceptAndClose(ln)
		old.Until("a group dial skips it", func() bool {
			conn, err := today.Dial(t.Context(), "@role=web", "http")
			check(t, err)
			conn.Close()
			return today.Net.Stats().PassedOver > 0
		})

		checkStillHealthy(t, old, today)
	})
}

// When a direct dial fails, a node tries relays. A current node does not use a node before 0.4 as a relay, and rejects
// relay requests from such a node.
func TestReleasesDoNotRelayForEachOther(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBetween(t, v02, v04, func(t *testing.T, r release) {
		m, current := newMachine(t, "shop"), harness.Build(t)
		m.Start(current, "ca", "init").End(0)
		m.Start(current, "ca", "issue", "old", "today", "gone").End(0)
		old := startMember(t, m, r.build(t), "old")
		today, gone := startEmbeddedPeer(t, old, "today"), startEmbeddedPeer(t, old, "gone")
		check(t, today.Cluster.WaitForNode(t.Context(), "gone"))
		check(t, gone.Close())

		ping := old.command("ping", "--count", "1", "gone")
		_, err := today.Dial(t.Context(), "gone", "http")
		contains(t, fmt.Sprint(err), "dial http of gone", "refused")
		testwait.For(t, "the released node's relay request is rejected", func() bool { return today.Mail.Stats().Relay.Refused > 0 })
		ping.Until("it prints the reason for the rejection", func() bool { return strings.Contains(ping.Out()+ping.Err(), "upgrade this node") })
		checkStillHealthy(t, old, today)
	})
}

// startEmbeddedPeer starts a node in the test process, and waits until that node and the agent list each other.
func startEmbeddedPeer(t *testing.T, a *agent, name string) *parley.Node {
	node, err := parley.Start(parley.Config{
		Identity: filepath.Join(a.machine.Dir, name),
		Bind:     "127.0.0.1:0",
		Seeds:    []string{a.addr},
		Logger:   slog.New(slog.DiscardHandler),
	})
	check(t, err)
	t.Cleanup(func() { node.Close() })
	check(t, node.Join(t.Context()))
	check(t, node.Cluster.WaitForNode(t.Context(), a.name))
	a.awaitMembers(`"` + name + `"`)
	return node
}

// checkStillHealthy fails the test unless the agent receives a message and has logged no warning or error.
func checkStillHealthy(t *testing.T, a *agent, from *parley.Node) {
	check(t, from.Mail.Send(t.Context(), a.name, "", []byte("after the dials")))
	a.Await("after the dials")
	if log := a.Err(); strings.Contains(log, "WARN") || strings.Contains(log, "ERROR") {
		t.Errorf("the released node logged a warning or error:\n%s", log)
	}
}

func acceptAndClose(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		conn.Close()
	}
}
