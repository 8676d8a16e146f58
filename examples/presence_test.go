//go:build integration

package examples

import (
	"os"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

func TestPresenceEndsWithItsProcess(t *testing.T) {
	e := newExample(t, "presence")
	seed := freeport.Addr(t)
	ada := e.Run("ada", seed)
	ada.Await(`"ada" online: true`)
	bob := e.Run("bob", "127.0.0.1:0", seed)
	ada.Await(`"bob" online: true`)
	bob.Kill()
	ada.Await(`"bob" online: false`)

	eve := e.Run("eve", "127.0.0.1:0", seed)
	eve.Await(`"ada" online: true`)
	ada.Await(`"eve" online: true`)
	eve.Interrupt()
	if out := eve.End(0); strings.Contains(out, "bob") {
		t.Errorf("a node that joined later lists the killed one:\n%s", out)
	}
	ada.Await(`"eve" online: false`)
}

func TestPresenceIsShort(t *testing.T) {
	source, err := os.ReadFile("presence/main.go")
	if err != nil {
		t.Fatal(err)
	}
	_, code, found := strings.Cut(string(source), "\n)\n\n")
	if lines := strings.Count(code, "\n"); !found || lines > 25 {
		t.Errorf("the program has %d lines below its imports, want at most 25", lines)
	}
}
