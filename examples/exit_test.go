//go:build integration

package examples

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Every example exits with an error if its name is in use, and exits cleanly on SIGTERM.
func TestExamplesExitOnSignalAndOnNameConflict(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	for _, command := range []string{
		"chat", "pingpong", "outbox send", "outbox receive", "pipeline produce", "pipeline work",
		"prices publish", "prices watch", "reqrep serve", "star middle", "survey answer",
	} {
		t.Run(command, func(t *testing.T) {
			words := strings.Fields(command)
			ex := newExample(t, words[0])
			args := append(words[1:], "twin", "--cluster", filepath.Base(ex.Dir), "--bind", "127.0.0.1:0")
			const ready = `twin .*(127\.0\.0\.1:\d+)`

			p := ex.Run(args...)
			p.Await(ready)
			p.Signal(syscall.SIGTERM)
			p.End(0)

			p = ex.Run(append(args, "--join", ex.Run(args...).Await(ready)[1])...)
			p.End(1)
			p.Await("^" + words[0] + ": .*twin")
		})
	}
}
