//go:build integration

package wan

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

const (
	kbit = 1000
	mbit = 1000 * kbit

	largest = 1 << 20 // the maximum message size
)

// slowLinks cover the range of low-bandwidth links that the manual promises to support.
var slowLinks = map[string]parleytest.Link{
	"200 kbit, 2 s":    {Rate: 200 * kbit, RoundTrip: 100 * time.Millisecond, Buffer: 2 * time.Second},
	"250 kbit, 200 ms": {Rate: 250 * kbit, RoundTrip: 600 * time.Millisecond, Buffer: 200 * time.Millisecond},
	"1 Mbit, 1 s":      {Rate: 1 * mbit, RoundTrip: 60 * time.Millisecond, Buffer: time.Second},
	"2 Mbit, 2 s":      {Rate: 2 * mbit, RoundTrip: 40 * time.Millisecond, Buffer: 2 * time.Second},
}

// tcpTime is how long one TCP stream needs for size bytes and a short answer, its handshake included.
func tcpTime(link parleytest.Link, size int) time.Duration {
	return 2*link.RoundTrip + time.Duration(8*int64(size))*time.Second/time.Duration(link.Rate)
}

// world is a cluster with identities.
type world struct {
	*parleytest.Cluster
	t  *testing.T
	ca *pki.Authority
}

func simulate(t *testing.T, test func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) {
		ca, err := pki.NewAuthority("wan", pki.AuthorityConfig{})
		must(t, err)
		test(t, &world{parleytest.New(t), t, ca})
	})
}

func onSlowLinks(t *testing.T, test func(*testing.T, *world, parleytest.Link)) {
	for name, link := range slowLinks {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) { test(t, w, link) })
		})
	}
}

// secured gives cfg an identity.
func (w *world) secured(cfg parley.Config) parley.Config {
	w.t.Helper()
	cfg.Identity = filepath.Join(w.t.TempDir(), cfg.Name)
	_, err := w.ca.Issue(cfg.Identity, cfg.Name, pki.Leaf{})
	must(w.t, err)
	gossipKey := strings.Repeat("Ab", 21) + "A=\n"
	must(w.t, os.WriteFile(filepath.Join(cfg.Identity, pki.FileGossipKeys), []byte(gossipKey), 0o600))
	return cfg
}

func (w *world) node(name string, handle unicast.HandlerFunc) *parley.Node {
	w.t.Helper()
	cfg := parley.Config{Name: name}
	if handle != nil {
		cfg.Handler = handle
	}
	return w.Start(w.secured(cfg))
}

// wantNoFailure fails the test if one of the nodes lists another as failed before the test ends.
func (w *world) wantNoFailure(nodes ...*parley.Node) {
	for _, n := range nodes {
		events := n.Cluster.Events(w.t.Context())
		done := make(chan struct{})
		w.t.Cleanup(func() { <-done })
		go func() {
			defer close(done)
			for e := range events {
				if e.Type == cluster.EventFailed {
					w.t.Errorf("%s lists %s as failed", n.Name(), e.Member.Name)
				}
			}
		}()
	}
}

func acknowledge(context.Context, unicast.Message) ([]byte, error) { return nil, nil }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantOutcome(t *testing.T, err error, want unicast.Outcome) {
	t.Helper()
	if failure, _ := errors.AsType[*unicast.Error](err); failure == nil || failure.Outcome != want {
		t.Errorf("got %v, want the outcome %v", err, want)
	}
}

// timed returns how long f took.
func timed(f func()) time.Duration {
	begun := time.Now()
	f()
	return time.Since(begun)
}
