package tcp

import (
	"cmp"
	"net"
	"strconv"
	"testing"
)

// Connection limits apply to authenticated peers by name, not by address.
func TestNamedPeersShareConnections(t *testing.T) {
	s, from := NewSlots(128, 64, 2), &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}
	for i := range 64 {
		if i == 40 && s.Take(from, "") == nil {
			t.Error("an anonymous peer got a slot of the reserved half")
		}
		if err := s.Take(from, strconv.Itoa(i/2)); err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		if i%2 == 1 && i < 63 && s.Take(from, strconv.Itoa(i/2)) != ErrPerPeer {
			t.Errorf("peer %d got a third connection", i/2)
		}
	}
	if s.Take(&net.TCPAddr{}, "new") == nil || s.BeginHandshake(&net.TCPAddr{}, true) == nil {
		t.Error("more than 64 connections")
	}
	s.Release(from, "7")
	if err := cmp.Or(s.BeginHandshake(from, true), s.Take(from, "7")); err != nil {
		t.Error(err)
	}
	s.EndHandshake(from)
	for i := range 64 {
		s.Release(from, strconv.Itoa(i/2))
	}
	if n, m := s.Count(); n+m+len(s.perPeer)+s.connections.Owners()+s.handshakes.Owners() != 0 {
		t.Errorf("left over: %+v", s)
	}
}
