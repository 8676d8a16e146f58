//go:build integration

package chaos_test

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
)

func TestMain(m *testing.M) {
	testwait.Overlap(4)
	os.Exit(testwait.Main(m))
}

// ioTimeout is the deadline for I/O that must complete. It only catches hangs; the tests do not check speed.
const ioTimeout = testwait.Limit / 2

// listen starts a Proxy that is closed when the test finishes. If the test failed, the proxy's recent faults are
// logged.
func listen(t testing.TB, cfg chaos.Config) *chaos.Proxy {
	t.Helper()
	p, err := chaos.Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Close()
		if t.Failed() {
			t.Logf("proxy to %s: %v", cfg.Target, p.Counts())
			for _, line := range p.Trace() {
				t.Log(line)
			}
		}
	})
	return p
}
