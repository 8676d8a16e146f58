//go:build unix

package main

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestBroadcastExitCodes(t *testing.T) {
	testwait.Heavy(t)
	h := newHost(t)
	one := h.agent("node1")
	two := h.agent("node2", "--join", one.addr, "--print", "off")
	h.awaitStatus("node1", "node2", "alive")
	h.listen("node2", "--topic", "deploy")
	h.must("broadcast", "--agent", "node1", "--reliable", "--topic", "deploy", "x")
	if r := h.do("broadcast", "--agent", "node1", "--reliable", "--topic", "depoy", "x"); r.code != 7 || !strings.Contains(r.out, "deploy") {
		t.Errorf("misspelt topic: got %+v, want exit code 7 and a suggestion of deploy", r)
	}
	two.kill()
	h.awaitStatus("node1", "node2", "failed")
	for _, via := range []string{"--agent=node1", "--join=" + one.addr} {
		r := h.do("broadcast", via, "--reliable", "x")
		if r.code != 6 || !strings.Contains(r.out, "node2") || !strings.Contains(r.err, "--alive") {
			t.Errorf("%s: got %+v, want exit code 6, node2 listed and advice to use --alive", via, r)
		}
	}
	h.must("broadcast", "--join", one.addr, "--reliable", "--alive", "x")
	h.fails(3, []string{"NOT DELIVERED", "no other node is alive"}, "broadcast", "--agent", "node1", "--reliable", "--alive", "x")
}
