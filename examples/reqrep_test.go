//go:build integration

package examples

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

const answered = "first: FIRST\nsecond: SECOND\nthird: THIRD\n"

func sendThree(ex *example, addr string) *harness.Process {
	return ex.Run("send", "--join", addr, "first", "second", "third")
}

func TestReqrepClientFirst(t *testing.T) {
	ex := newExample(t, "reqrep")
	addr := freeport.Addr(t)
	client := sendThree(ex, addr)
	client.Await(`waiting for a server`)
	server := ex.Run("serve", "node1", "--bind", addr)
	if got := client.End(0); got != answered {
		t.Errorf("the client printed %q, want %q", got, answered)
	}
	server.Interrupt()
	if got := server.End(0); strings.Count(got, "asks") != 3 {
		t.Errorf("the server printed %q, want 3 requests", got)
	}
}

// A second server takes over when the first one crashes.
func TestReqrepServerDies(t *testing.T) {
	ex := newExample(t, "reqrep")
	server1 := ex.Run("serve", "node1", "--bind", "127.0.0.1:0")
	server1.Await(`node1 answers on`)
	server2 := ex.Run("serve", "node2", "--join", server1.Await(`node1 answers on (\S+)`)[1])
	addr := server2.Await(`node2 answers on (\S+)`)[1]
	sendThree(ex, addr).End(0)
	server1.Kill()
	if got := sendThree(ex, addr).End(0); got != answered {
		t.Errorf("the client printed %q, want %q", got, answered)
	}
}

func TestReqrepWithoutServer(t *testing.T) {
	ex := newExample(t, "reqrep")
	client := ex.Run("send", "--join", freeport.Addr(t), "--timeout", "10ms", "hello")
	client.End(1)
	if got := client.Err(); !strings.HasPrefix(got, "reqrep: ") || !strings.Contains(got, "shout") {
		t.Errorf("got the error %q, want one that names the service", got)
	}
	client = sendThree(ex, freeport.Addr(t))
	client.Await(`waiting for a server`)
	client.Interrupt()
	client.End(1)
}

func TestReqrepWithCommandLine(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "reqrep")
	addr := ex.Agent("node1").Addr
	rep := ex.Parley("sp", "rep", "--listen", "shout", "--exec", "tr a-z A-Z")
	rep.Await(`offering shout`)
	if got := sendThree(ex, addr).End(0); got != answered {
		t.Errorf("with parley sp rep, the client printed %q, want %q", got, answered)
	}
	rep.Interrupt()
	if got := rep.End(0); got != "first\nsecond\nthird\n" {
		t.Errorf("parley sp rep printed %q, want the three requests", got)
	}

	ex.Run("serve", "node2", "--join", addr).Await(`node2 answers on`)
	req := ex.Parley("sp", "req", "--dial", "shout")
	req.Type("first\nsecond\nthird\n")
	req.EndOfInput()
	if got := req.End(0); got != "FIRST\nSECOND\nTHIRD\n" {
		t.Errorf("parley sp req printed %q, want the three replies", got)
	}
}
