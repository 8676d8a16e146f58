//go:build integration

package state

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

func (w *world) sign(text string, earlier ...[]byte) []byte {
	signed, err := w.authority.SignRevoked([]byte(text), earlier...)
	must(w.t, err)
	return signed
}

func haveRevocations(entries int, nodes ...*parley.Node) func() bool {
	return func() bool {
		return !slices.ContainsFunc(nodes, func(n *parley.Node) bool {
			got, _ := n.Cluster.Identity().Revocations()
			return got != entries
		})
	}
}

func TestRevocationSpreadsAutomatically(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.secure("node:* request *\n") // nobody may write a state
		a, b, away, thief := w.bare("a"), w.bare("b"), w.bare("away"), w.bare("thief")
		w.SetDialable("laptop", false)
		laptop := w.bare("laptop")
		w.Cut("away")
		w.Converge()

		first := w.sign("node:thief")
		results, err := laptop.Cluster.PublishRevocations(t.Context(), first)
		must(t, err)
		if len(results) != 3 || results["a"] != nil || results["b"] != nil || !errors.Is(results["away"], cluster.ErrFailed) {
			t.Errorf("got the results %v, want success at a and b and ErrFailed at away", results)
		}
		w.within(time.Second, "all reject the thief", func() bool {
			return !slices.ContainsFunc([]*parley.Node{a, b, laptop}, func(n *parley.Node) bool {
				m, _ := n.Cluster.Member("thief")
				return m.Status == cluster.Alive
			})
		})
		if _, err := thief.Mail.Request(w.timeout(5*time.Second), "b", "topic", nil); err == nil || strings.Contains(err.Error(), "listen") {
			t.Errorf("the thief's request returned %v, want it rejected before it reaches b", err)
		}

		w.Heal()
		w.within(20*time.Second, "the node that was away has the list", haveRevocations(1, away))
		joiner := w.prepareSecured("joiner")
		must(t, joiner.Join(t.Context()))
		w.within(0, "a joiner has the list", haveRevocations(1, joiner))
		time.Sleep(15 * time.Second) // until all nodes list each other

		_, err = a.Cluster.PublishRevocations(t.Context(), w.sign("# nobody", first))
		must(t, err)
		if !haveRevocations(0, a, b, away, laptop, joiner)() {
			t.Error("the revocation is not lifted everywhere")
		}
		w.within(time.Minute, "the node is back", func() bool {
			m, _ := b.Cluster.Member("thief")
			return m.Status == cluster.Alive && haveRevocations(0, thief)()
		})
		if _, err := b.Cluster.PublishRevocations(t.Context(), first); err == nil || !strings.Contains(err.Error(), "a newer list") {
			t.Errorf("publishing the earlier list again returned %v, want an error about a newer list", err)
		}
	})
}

func (w *world) prepareSecured(name string) *parley.Node {
	cfg := parley.Config{Name: name}
	cfg.Cluster.Security = w.security(name)
	n, err := parley.Start(w.Config(cfg))
	must(w.t, err)
	w.t.Cleanup(func() { _ = n.Close() })
	return n
}

// A member that also trusts a CA of its own can publish that CA's lists, but no other node accepts them.
func TestMemberCannotForgeARevocation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a, b, forger := w.bare("a"), w.bare("b"), w.bare("forger")
		own, err := pki.NewAuthority("sim", pki.AuthorityConfig{})
		must(t, err)
		forged, err := own.SignRevoked([]byte("node:b"))
		must(t, err)
		if _, err := forger.Cluster.PublishRevocations(t.Context(), forged); !errors.Is(err, pki.ErrNotSigned) {
			t.Errorf("publishing an unknown CA's list returned %v, want ErrNotSigned", err)
		}

		must(t, own.Save(filepath.Join(w.dir, "own")))
		trusted := filepath.Join(forger.Cluster.Identity().Dir(), pki.FileAuthority)
		must(t, os.WriteFile(trusted, append(readFile(t, trusted), readFile(t, filepath.Join(w.dir, "own", pki.FileAuthority))...), 0o644))
		must(t, forger.Cluster.ReloadIdentity())
		results, err := forger.Cluster.PublishRevocations(t.Context(), forged)
		must(t, err)
		time.Sleep(time.Minute)
		if results["a"] == nil || !strings.Contains(results["a"].Error(), "the node rejects the list") || !haveRevocations(0, a, b)() {
			t.Errorf("got the results %v, want the list rejected", results)
		}
	})
}

func readFile(t *testing.T, path string) []byte {
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

func TestRevocationSurvivesRestart(t *testing.T) {
	for _, c := range []struct {
		name                      string
		writable, hasData, stored bool
	}{{"identity", true, false, true}, {"data directory", false, true, true}, {"nowhere", false, false, false}} {
		t.Run(c.name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.secure("")
				dir := w.security("a").Identity.Dir()
				if !c.writable { // a directory at the file's path makes writes fail even for root
					must(t, os.MkdirAll(filepath.Join(dir, pki.FilePublished, "in the way"), 0o700))
				}
				start := func() *parley.Node {
					security := w.security("a")
					var err error
					security.Identity, err = identity.Load(dir)
					must(t, err)
					cfg := parley.Config{Name: "a", Logger: slog.New(slog.DiscardHandler)}
					cfg.Cluster.Security = security
					if c.hasData {
						cfg.Cluster.DataDir = filepath.Join(w.dir, "data")
					}
					return w.Start(cfg)
				}
				a := start()
				_, err := a.Cluster.PublishRevocations(t.Context(), w.sign("node:thief"))
				must(t, err)
				warned := strings.Contains(fmt.Sprint(a.Cluster.Warnings()), "cannot store the published revocation list")
				w.Kill("a")
				if kept := haveRevocations(1, start())(); kept != c.stored || warned == c.stored {
					t.Errorf("kept = %v and warned = %v, want a warning exactly if the list cannot be stored", kept, warned)
				}
			})
		})
	}
}

func TestCopiedSignedListSpreads(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a, b, c := w.bare("a"), w.bare("b"), w.bare("c")
		must(t, os.WriteFile(filepath.Join(a.Cluster.Identity().Dir(), pki.FilePublished), w.sign("node:thief"), 0o644))
		w.within(13*time.Second, "all have the list", haveRevocations(1, a, b, c))
	})
}

// The first reload caches the digest of an empty list. The second reload must not reuse that digest.
func TestCopiedSignedListSpreadsRightAfterAReload(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a, b := w.bare("a"), w.bare("b")
		time.Sleep(35 * time.Second) // the nodes are idle, and halfway between two periodic reloads
		must(t, a.Cluster.ReloadIdentity())
		time.Sleep(time.Millisecond)

		must(t, os.WriteFile(filepath.Join(a.Cluster.Identity().Dir(), pki.FilePublished), w.sign("node:thief"), 0o644))
		must(t, a.Cluster.ReloadIdentity())
		w.within(2*time.Second, "both have the list", haveRevocations(1, a, b))
	})
}

// The signer of the next list must know the current one, or it would lift the current revocations.
func TestObserverLearnsTheListOrFails(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		var text strings.Builder
		for serial := range 10_000 {
			fmt.Fprintf(&text, "serial:%016x\n", serial+1)
		}
		signed := w.sign(text.String())
		_, err := w.bare("a").Cluster.PublishRevocations(t.Context(), signed)
		must(t, err)

		w.SetLinks(parleytest.Link{RoundTrip: 600 * time.Millisecond, Rate: 250_000, Buffer: time.Second})
		cfg := parley.Config{Name: "admin"}
		cfg.Cluster.Security, cfg.Cluster.Observer = w.security("admin"), true
		admin, err := parley.Start(w.Config(cfg))
		must(t, err)
		defer admin.Close()
		must(t, admin.Join(t.Context()))

		if _, err := admin.Cluster.PublishedRevocations(w.timeout(time.Second)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a short timeout: got %v, want DeadlineExceeded", err)
		}
		if got, err := admin.Cluster.PublishedRevocations(t.Context()); err != nil || !pki.HasPublished(got, signed) {
			t.Errorf("with enough time: got %d bytes and %v, want the list", len(got), err)
		}
	})
}

func TestRolledBackListIsStoredAgain(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a := w.bare("a")
		path := filepath.Join(a.Cluster.Identity().Dir(), pki.FilePublished)
		old := w.sign("# nobody")
		latest := w.sign("node:thief", old)
		_, err := a.Cluster.PublishRevocations(t.Context(), latest)
		must(t, err)
		isStored := func() bool {
			stored, _ := os.ReadFile(path)
			return pki.HasPublished(stored, latest)
		}

		must(t, os.WriteFile(path, old, 0o644))
		w.within(11*time.Second, "the earlier list is replaced", isStored)
		must(t, os.Remove(path))
		w.within(11*time.Second, "the missing list is replaced", isStored)
		must(t, os.WriteFile(path, []byte("node:thief\n"), 0o644))
		must(t, a.Cluster.ReloadIdentity())
		if !isStored() {
			t.Error("a file that is not a signed list was not replaced")
		}
		w.within(time.Second, "the log says what was wrong with it", w.hasLogged("no revocation list in PEM format"))
	})
}

func TestArrivingListDoesNotOverwriteALaterCopy(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a, b := w.bare("a"), w.bare("b")
		first := w.sign("node:thief")
		later := w.sign("node:thief\nnode:other", first)
		asFromWindows := "\ufeff" + strings.ReplaceAll(string(later), "\n", "\r\n")
		must(t, os.WriteFile(filepath.Join(b.Cluster.Identity().Dir(), pki.FilePublished), []byte(asFromWindows), 0o644))
		_, err := a.Cluster.PublishRevocations(t.Context(), first)
		must(t, err)
		w.within(time.Minute, "all have the later list", haveRevocations(2, a, b))
	})
}

func TestPublishReportsUnresponsiveMember(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a := w.bare("a")
		w.bare("b")
		stopRelaying(w.bare("c"))
		w.CutLink("a", "b")
		for _, limit := range []time.Duration{time.Second, time.Minute} {
			results, err := a.Cluster.PublishRevocations(w.timeout(limit), w.sign("node:thief", friend.Of(a.Cluster.Identity()).Published()))
			must(t, err)
			if results["b"] == nil || !strings.Contains(results["b"].Error(), "no response") {
				t.Errorf("with a timeout of %v: got %v, want no response from b", limit, results)
			}
		}
	})
}

func TestSyncedReportsRejectedCertificate(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a, b := w.start("a"), w.bare("b")
		must(t, os.WriteFile(filepath.Join(a.Cluster.Identity().Dir(), pki.FileRevoked), []byte("node:b\n"), 0o644))
		time.Sleep(time.Second)
		must(t, a.Cluster.ReloadIdentity())
		flags, err := parley.ShareMap[string](b, "flags")
		must(t, err)
		err = flags.Synced(w.timeout(50 * time.Millisecond))
		if err == nil || !strings.Contains(err.Error(), "ask a: rejects this node's certificate") {
			t.Errorf("got %q, want an error that a rejects the certificate", err)
		}
	})
}

func TestPublisherThatRevokesItselfGetsError(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		a, b, c := w.bare("a"), w.bare("b"), w.bare("c")
		results, err := a.Cluster.PublishRevocations(t.Context(), w.sign("node:a"))
		if !errors.Is(err, identity.ErrRevoked) || !strings.Contains(err.Error(), "another node") {
			t.Errorf("got %v and %v, want ErrRevoked with advice to use another node", results, err)
		}
		w.Kill("a")
		w.within(time.Second, "the others have the list", haveRevocations(1, b, c))
	})
}
