package sockerr

import (
	"net"
	"testing"
)

func TestErrorsOfRealSockets(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	addr := l.Addr().String()
	if _, err := net.Listen("tcp", addr); !InUse(err) || Refused(err) {
		t.Errorf("a second listener: got %v, want InUse", err)
	}
	if other, err := net.Listen("tcp", "192.0.2.1:0"); err == nil {
		other.Close() // this system allows binding non-local addresses
	} else if !NotLocal(err) {
		t.Errorf("a non-local address: got %v, want NotLocal", err)
	}

	client, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	// A socket that is closed with unread bytes resets its connection.
	if _, err := client.Write([]byte("ab")); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	server.Close()
	if _, err := client.Read(make([]byte, 1)); !Reset(err) || !MentionsBrokenConn(err.Error()) {
		t.Errorf("after a reset: got %v, want Reset", err)
	}

	// Dial a port that a client socket occupies, so that no other test can be listening on it.
	idle, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	if _, err := net.Dial("tcp", idle.LocalAddr().String()); !Refused(err) {
		t.Errorf("a port without a listener: got %v, want Refused", err)
	}
}
