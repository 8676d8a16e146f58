//go:build integration

package examples

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestChat(t *testing.T) {
	ex := newExample(t, "chat")
	ann := ex.Run("ann", "--bind", "127.0.0.1:0")
	addr := ann.Await(`^\* ann is at (\S+);`)[1]
	bob, eve := ex.Run("bob", "--join", addr), ex.Run("eve", "--join", addr)
	all := []*harness.Process{ann, bob, eve}
	for _, p := range all {
		p.Await(`^\* here: ann, bob, eve$`)
	}
	ann.Type("hello\n")
	bob.Await(`^ann: hello$`)
	eve.Await(`^ann: hello$`)
	eve.Type("hi ann\n")
	ann.Await(`^eve: hi ann$`)
	bob.Await(`^eve: hi ann$`)

	// The last line is delivered, and the others see eve leave.
	eve.Type("bye\n")
	eve.EndOfInput()
	if got := eve.End(0); strings.Contains(got, "eve: ") {
		t.Errorf("eve received her own message: %s", got)
	}
	for _, p := range all[:2] {
		p.Await(`^eve: bye$`)
		p.Await(`(?s)eve$.*^\* here: ann, bob$`)
		p.Interrupt()
	}
	for _, p := range all[:2] {
		p.End(0)
	}
}

// The example interoperates with "parley sp bus".
func TestChatWithCommandLine(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "chat")
	addr := ex.Agent("node1").Addr
	bus := ex.Parley("sp", "bus", "--listen", "room", "--dial", "room", "--lines")
	bus.Await(`offering room`)
	bob := ex.Run("bob", "--join", addr)
	bob.Await(`^\* here: bob, node1$`)
	bus.Type("hello\n")
	bob.Await(`^hello$`)
	bob.Type("hi\n")
	bus.Await(`^bob: hi$`)
	bob.EndOfInput()
	bob.End(0)
}
