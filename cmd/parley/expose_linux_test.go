//go:build integration

package main

import (
	"net"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/otheruser"
)

func TestExposeRefusesAnotherUsersProgram(t *testing.T) {
	h := newHost(t)
	h.agent("node1")
	var ln net.Listener
	var err error
	otheruser.Do(t, func() { ln, err = net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	h.fails(1, []string{"belongs to another user"}, "expose", "x", "--pattern", "rep", "--listen", "tcp://"+ln.Addr().String())
}
