package shell

import (
	"os"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

type writerFunc func([]byte)

func (f writerFunc) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

func TestTailKeepsTheEnd(t *testing.T) {
	steps := strings.Repeat("one more step\n", 200)
	for _, pieces := range [][]string{{steps + "the cause\n"}, strings.SplitAfter(steps+"the cause\n", "\n")} {
		var tail Tail
		for _, piece := range pieces {
			_, _ = tail.Write([]byte(piece))
		}
		got := tail.String()
		if !strings.HasPrefix(got, "…one more step\n") || !strings.HasSuffix(got, "\nthe cause") || len(got) > TailBytes+len("…") {
			t.Errorf("got %q, want whole lines up to the cause", got)
		}
	}
}
