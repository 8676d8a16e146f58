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

// ioTimeout bounds what must happen; nothing is asserted about how fast it does.
const ioTimeout = testwait.Limit / 2

// listen starts a Proxy that is closed with the test, and shows its last faults
// when the test has failed.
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
