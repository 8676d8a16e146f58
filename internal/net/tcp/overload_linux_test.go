//go:build !386

package tcp

import (
	"net"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestBacklogRejectsOnlyAStandingQueue(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	dialer, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer dialer.Close()
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	testwait.For(t, "the connection is late", func() bool { return sinceData(conn) > maxBacklogWait })

	var backlog Backlog
	for i := range toleratedLate + 2 {
		if got := backlog.IsOverdue(conn); got != (i >= toleratedLate) {
			t.Fatalf("late connection %d: IsOverdue returned %v, want the opposite", i, got)
		}
	}
	testwait.For(t, "a recent connection ends the rejections", func() bool {
		_, _ = dialer.Write([]byte{0})
		return !backlog.IsOverdue(conn)
	})
}
