//go:build integration

package examples

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestExposeC(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "reqrep")
	cc, err := exec.LookPath("cc")
	if err != nil {
		t.Skip("no C compiler here")
	}
	bin := filepath.Join(t.TempDir(), "shout")
	if out, err := exec.Command(cc, "-Wall", "-Wextra", "-Werror", "-o", bin, "expose/c/shout.c", "-lnng").CombinedOutput(); err != nil {
		if strings.Contains(string(out), "nng/nng.h") || strings.Contains(string(out), "-lnng") {
			t.Skip("no NNG here; Debian has it in libnng-dev")
		}
		t.Fatalf("cc: %v\n%s", err, out)
	}
	checkExposed(t, ex, strings.ToUpper, bin)
}

func TestExposePython(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "reqrep")
	if out, err := exec.Command("python3", "-c", "import pynng").CombinedOutput(); err != nil {
		t.Skipf("no pynng here (%v %s)", err, out)
	}
	script, err := filepath.Abs("expose/python/shout.py")
	if err != nil {
		t.Fatal(err)
	}
	checkExposed(t, ex, strings.ToUpper, "python3", script)
}

func TestExposeNngcat(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "reqrep")
	if _, err := exec.LookPath("nngcat"); err != nil {
		t.Skip("no nngcat here; Debian has it in nng-utils")
	}
	checkExposed(t, ex, func(string) string { return "I am nngcat" }, "nngcat", "--rep", "--data", "I am nngcat", "--listen")
}

// checkExposed starts a program with a listen URL as its last argument, and exposes it as "shout". It then sends
// requests to that name with the command line and with the reqrep example.
func checkExposed(t *testing.T, ex *example, want func(string) string, program string, args ...string) {
	url := "tcp://" + freeport.Addr(t)
	args = append(args, url)
	shout := ex.Start(program, args...)
	addr := ex.Agent("node1").Addr
	expose := ex.Parley("expose", "shout", "--pattern", "rep", "--listen", url, "--interval", "100ms")
	expose.Await(`offering shout/rep`)
	if got := ex.Parley("sp", "req", "--dial", "shout", "-D", "hello").End(0); got != want("hello")+"\n" {
		t.Errorf("parley sp req printed %q, want %q", got, want("hello"))
	}
	send := ex.Run("send", "--join", addr, "first", "second")
	if got := send.End(0); got != "first: "+want("first")+"\nsecond: "+want("second")+"\n" {
		t.Errorf("reqrep send printed %q, want both replies", got)
	}

	// The name is withdrawn while the program is down, and offered again when it restarts.
	shout.Kill()
	expose.Await(`withdrew shout/rep`)
	waits := ex.Parley("sp", "req", "--dial", "shout", "-D", "hello")
	waits.Await(`waiting for 1 peer`)
	ex.Start(program, args...)
	if got := waits.End(0); got != want("hello")+"\n" {
		t.Errorf("the waiting parley sp req printed %q, want %q", got, want("hello"))
	}
	expose.Interrupt()
	expose.End(0)
}
