//go:build integration

// Package chaos_test checks the guarantees of sp and unicast while the proxy in test/tools/chaos breaks their
// connections.
package chaos_test

import (
	"context"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
)

func TestMain(m *testing.M) {
	testwait.Overlap(4)
	os.Exit(testwait.Main(m))
}

// waitLimit is the timeout for events that must happen. It is not a performance requirement.
const waitLimit = testwait.Limit / 2

var silent = slog.New(slog.DiscardHandler)

func within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// listen starts a Proxy that closes when the test finishes and logs its last faults if the test failed.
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
