package cluster

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

// largeLeaf returns options for a certificate as large as one from an RSA CA with the usual extensions.
func largeLeaf() pki.Leaf {
	tags := make(map[string]string)
	for i := range 8 {
		tags[fmt.Sprint("t", i)] = rand.Text() + rand.Text()
	}
	return pki.Leaf{Tags: tags}
}

func (w *testPKI) startLarge(t testing.TB, name string, options ...option) *Node {
	t.Helper()
	return start(t, name, append(options, withSecurity(w.security(t, name, largeLeaf())))...)
}

func TestClusterWorksWithLargeCertificates(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		var log recorder
		nodes := []*Node{w.start(t, "small", withLog(&log))}
		for i := range 4 {
			n := w.startLarge(t, fmt.Sprint("large", i), withLog(&log))
			must(t, n.SetTags(map[string]string{"t": strings.Repeat("x", 128)}))
			seed := nodes[i]
			join(t, n, seed)
			nodes = append(nodes, n)
			if len(n.Members()) != len(nodes) || status(seed, n.Name()) != Alive {
				t.Fatalf("after Join the node lists %v and the seed lists %v, want all nodes on both", n.Members(), seed.Members())
			}
		}
		converge(t, nodes...)
		a, b, c := nodes[1], nodes[2], nodes[3]
		advertiseMany(t, b, 50)
		agree(t, b, nodes...)
		must(t, c.Leave(t.Context()))
		waitStatus(t, a, c.Name(), Left)
		if log.has("WARN") {
			t.Errorf("got log %q, want no warning", log.lines)
		}
		writeRevoked(t, a.identity, "node:"+b.Name())
		must(t, a.ReloadIdentity())
		if _, err := a.Lookup(b.Name(), "x"); !errors.Is(err, identity.ErrRevoked) || status(a, "large3") != Alive {
			t.Errorf("after a revocation: got error %v and members %v, want ErrRevoked and large3 alive", err, a.Members())
		}
	})
}

func TestRenewalWithLargeCertificate(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		noExchanges := func(c *Config) { c.hooks.memberlist = func(m *memberlist.Config) { m.PushPullInterval = 0 } }
		a, b := w.start(t, "a", noExchanges), w.start(t, "b", noExchanges)
		join(t, b, a)
		for range 2 {
			old := b.identity.Certificate().SerialNumber
			_, err := w.authority.Issue(b.identity.Dir(), "b", largeLeaf())
			must(t, errors.Join(err, b.ReloadIdentity()))
			time.Sleep(900 * time.Millisecond) // too short for a repair
			writeRevoked(t, a.identity, "serial:"+old.Text(16))
			must(t, a.ReloadIdentity())
			if status(a, "b") != Alive {
				t.Fatal("b is still known by its old certificate")
			}
		}
	})
}

func TestCertificateOfUnreachableMemberIsFetchedFromAnother(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, cut := newPKI(t), newPartition()
		cut.set(true)
		hub := w.start(t, "hub")
		a := cut.start(t, "a", 0, withSecurity(w.security(t, "a", largeLeaf())))
		b := cut.start(t, "b", 1, withSecurity(w.security(t, "b", largeLeaf())))
		join(t, a, hub)
		join(t, b, hub)
		converge(t, a, b, hub)
	})
}
