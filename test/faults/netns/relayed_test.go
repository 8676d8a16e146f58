//go:build integration && linux

package netns

import (
	"io"
	"net"
	"path/filepath"
	"testing"
)

// The link between relay and receiver fails. The relay still acknowledges the caller's bytes and gossip lists all
// nodes as alive, so only the relay can detect the failure.
func TestRelayedConnectionClosesWhenFarLegFails(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 3)
	one := hosts[0].start(t, "node1", "--bind", "0.0.0.0:7946")
	two := hosts[1].start(t, "node2", "--bind", "0.0.0.0:7946", "--join", one.IP)
	relay := hosts[2].start(t, "node3", "--bind", "0.0.0.0:7946", "--join", one.IP)
	for _, a := range []*agent{one, two, relay} {
		a.waitStatus(t, "alive", one, two, relay)
	}
	program, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	go func() {
		if conn, err := program.Accept(); err == nil {
			defer conn.Close()
			io.Copy(conn, conn)
		}
	}()
	two.Parley("expose", "echo", program.Addr().String()).Await("offering")
	one.drop(t, two.host, true)
	caller := one.Parley("connect", "node2", "echo")
	caller.Type("hello")
	caller.Await("hello")
	one.heal(t)
	two.drop(t, relay.host, false)
	caller.Type("again")
	caller.EndOfInput()
	caller.Wait()
	if caller.Out() != "hello" {
		t.Errorf("got output %q, want only \"hello\": the connection did not use the relay", caller.Out())
	}
}
