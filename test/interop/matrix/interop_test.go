//go:build integration

package matrix_test

import (
	"flag"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

var update = flag.Bool("update", false, "write the table in "+document)

func TestMain(m *testing.M) {
	testwait.Overlap(parallelism)
	// mangos' websocket listener leaks the goroutine of a handshake that races with Close.
	os.Exit(testwait.Main(m, "go.nanomsg.org/mangos/v3/transport/ws.(*listener).handler"))
}

// TestMatrix tries every cell in the long form. The short form tries each role against each
// program, listening and dialing, and rotates through the transports.
func TestMatrix(t *testing.T) {
	where, tls := newAddresses(t), newCredentials(t)
	for _, s := range sides {
		for _, p := range programs {
			turn := 0
			for line := range slices.Chunk(cells(s, p), len(s.schemes)) {
				line = slices.DeleteFunc(line, func(c cell) bool { return p.note(c.row, c.scheme) != "" })
				if !testwait.Long() && len(line) > 0 {
					line = line[(turn+turn/len(line))%len(line):][:1]
					turn++
				}
				for _, c := range line {
					t.Run(c.String(), func(t *testing.T) {
						if _, err := exec.LookPath(p.command); p.command != "" && err != nil {
							t.Skipf("%s is not installed (Debian: nng-utils, nanomsg-utils)", p.command)
						}
						t.Parallel()
						if err := c.run(t.Context(), where, tls); err != nil {
							t.Error(err)
						}
					})
				}
			}
		}
	}
}

func cells(s side, p program) (all []cell) {
	for _, r := range rows {
		for _, listens := range []bool{true, false} {
			for _, scheme := range s.schemes {
				all = append(all, cell{s, p, r, scheme, listens})
			}
		}
	}
	return all
}
