//go:build integration

package examples

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/examples/internal/readme"
)

func TestWebOutlivesAMember(t *testing.T) {
	e := newExample(t, "web")
	commands := readme.Arguments(t, "web/README.md", 2)
	a, b := e.Run(commands[0]...), e.Run(commands[1]...)
	b.Await("^a greets b$")

	a.Kill()
	before := len(b.Out())
	b.Until("an answer of the remaining member", func() bool { return strings.Contains(b.Out()[before:], "b greets b") })

	before = len(b.Out())
	a = e.Run("a", "127.0.0.1:0", commands[1][1]) // on another port, with b as its seed
	b.Until("an answer of the restarted member", func() bool { return strings.Contains(b.Out()[before:], "a greets b") })
	a.Interrupt()
	a.End(0)
}
