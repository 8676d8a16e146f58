//go:build integration

package attack

import (
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// A securedCluster runs each node in a separate process and issues the credentials that a test gives to its attacker.
type securedCluster struct {
	t         testing.TB
	name      string
	authority *pki.Authority
	key       []byte // gossip key
	dir       string
	profile   cluster.Profile // defaults to LAN, because Local marks a node as failed after a 3 s stall
	nodes     []*node
	elsewhere netip.AddrPort // the address to which an attacker tries to redirect traffic
}

func newCluster(t testing.TB) *securedCluster {
	t.Helper()
	w := &securedCluster{t: t, name: "attack-" + rand.Text()[:8], key: make([]byte, 32), dir: t.TempDir()}
	_, w.elsewhere = listenBystander(t)
	_, _ = rand.Read(w.key)
	var err error
	if w.authority, err = pki.NewAuthority(w.name, pki.AuthorityConfig{}); err != nil {
		t.Fatal(err)
	}
	return w
}

// pair starts two honest nodes that know each other.
func (w *securedCluster) pair() (victim, honest *node) {
	w.t.Helper()
	victim = w.start("victim", nodeSpec{})
	return victim, w.start("honest", nodeSpec{})
}

// issue creates the identity directory of a node and returns its path.
func (w *securedCluster) issue(name string, leaf pki.Leaf) string {
	w.t.Helper()
	dir := filepath.Join(w.dir, name)
	if _, err := w.authority.Issue(dir, name, leaf); err != nil {
		w.t.Fatal(err)
	}
	w.write(name, pki.FileGossipKeys, base64.StdEncoding.EncodeToString(w.key)+"\n")
	return dir
}

func (w *securedCluster) write(name, file, text string) {
	w.t.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, name, file), []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
}

// identity issues and loads a certificate for an attacker.
func (w *securedCluster) identity(name string, leaf pki.Leaf) *identity.Identity {
	w.t.Helper()
	id, err := identity.Load(w.issue(name, leaf))
	if err != nil {
		w.t.Fatal(err)
	}
	return id
}

type node struct {
	*process
	name           string
	initialMembers []cluster.Member // the members before the first attack; see withstand
}

// start starts a node, joins it to the first node, and waits until every node lists all others.
func (w *securedCluster) start(name string, spec nodeSpec) *node {
	w.t.Helper()
	if spec.Dir == "" {
		spec.Dir = w.issue(name, pki.Leaf{})
	}
	if len(w.nodes) > 0 {
		spec.Seed = w.nodes[0].hello.URL
	}
	spec.Profile = w.profile
	n := &node{process: spawn(w.t, "node", spec), name: name}
	w.nodes = append(w.nodes, n)
	for _, of := range w.nodes {
		of.wait("every node lists all others", func(r nodeReport) bool {
			complete := 0
			for _, m := range r.Members {
				if _, ok := m.Services[unicast.ServicePull]; ok && m.Status == cluster.Alive {
					complete++
				}
			}
			return complete == len(w.nodes)
		})
	}
	return n
}

func (n *node) addr() string { return n.hello.URL }

func (n *node) look() (r nodeReport) {
	n.t.Helper()
	n.call(cmdLook, &r)
	return r
}

func (n *node) settle() (r nodeReport) {
	n.t.Helper()
	n.call(cmdSettle, &r)
	return r
}

func (n *node) do(cmd string, args ...any) (s sendResult) {
	n.t.Helper()
	n.call(fmt.Sprintln(append([]any{cmd}, args...)...), &s)
	return s
}

func (n *node) wait(what string, ok func(nodeReport) bool) (r nodeReport) {
	n.t.Helper()
	n.eventually(n.name+": "+what, func() bool { r = n.look(); return ok(r) }, func() any { return r })
	return r
}

// service returns the HOST:PORT at which n offers the named service.
func (n *node) service(name string) string {
	n.t.Helper()
	for _, m := range n.look().Members {
		if m.Name == n.name {
			return hostport(m.Services[name].URL)
		}
	}
	n.t.Fatalf("%s does not offer %s", n.name, name)
	return ""
}

type attack struct {
	name    string
	run     func(t testing.TB)
	counter func(*nodeStats) *uint64 // selects the counter that must increase
	ignore  func(*nodeStats)         // zeroes other counters that may change; nil if none may
}

// withstand checks that an attack changes nothing on n except a counter. It compares the member list with the list
// before the first attack, so that the next call detects a delayed effect.
func (n *node) withstand(t *testing.T, a attack) {
	t.Run(a.name, func(t *testing.T) {
		defer func(t testing.TB) { n.t = t }(n.t)
		n.t = t
		// Retry, because a late packet or a slow probe occasionally changes other counters.
		var before, after nodeStats
		for range 3 {
			if before, after = n.withstandOnce(t, a); before == after {
				return
			}
		}
		t.Errorf("other counters changed; before:\n%+v\nafter:\n%+v", before, after)
	})
}

// withstandOnce returns the counters that must not change, from before and after the attack.
func (n *node) withstandOnce(t *testing.T, a attack) (nodeStats, nodeStats) {
	before := n.look()
	if n.initialMembers == nil {
		n.initialMembers = before.Members
	}
	after, had := before, *a.counter(&before.Stats)
	moved := func() bool { after = n.look(); return *a.counter(&after.Stats) > had }
	n.eventually("the attack is counted", func() bool { // packets may get lost
		a.run(t)
		for pause := time.Millisecond; pause < time.Second; pause *= 2 {
			if moved() {
				return true
			}
			time.Sleep(pause)
		}
		return false
	}, func() any { return after.Stats })
	for _, r := range []*nodeReport{&before, &after} {
		*a.counter(&r.Stats) = 0
		r.Stats.Gossip.HealthScore = 0 // depends on the machine's load
		for _, listener := range []*sp.Stats{&r.Stats.Rep, &r.Stats.Pull} {
			listener.Pipes, listener.Pending = 0, 0 // the previous attack's connections may still be closing
		}
		if a.ignore != nil {
			a.ignore(&r.Stats)
		}
	}
	if !reflect.DeepEqual(n.initialMembers, after.Members) || !slices.Equal(before.Heard, after.Heard) {
		t.Errorf("members or received messages changed; before:\n%+v %q\nafter:\n%+v %q", n.initialMembers, before.Heard, after.Members, after.Heard)
	}
	return before.Stats, after.Stats
}

// dialGossip opens a gossip stream with the certificate in cfg.
func dialGossip(t testing.TB, to *node, cfg *tls.Config) *tls.Conn {
	t.Helper()
	c, err := net.DialTimeout("tcp", to.addr(), soon)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(soon))
	cfg = cfg.Clone()
	cfg.NextProtos = []string{"parley/certified"}
	over := tls.Client(c, cfg)
	if err := over.Handshake(); err != nil {
		t.Fatal(err)
	}
	return over
}

// fetchRecords returns the records that a node gossips, by node name. It uses a certificate for simplicity; a holder
// of the gossip key could read the same records from packets.
func (w *securedCluster) fetchRecords(from *node, id *identity.Identity) map[string]record {
	w.t.Helper()
	c := dialGossip(w.t, from, id.TLS())
	defer c.Close()
	if _, err := c.Write(labeled(w.name, message(kindPushPull, field{"Nodes", 0}, field{"UserStateLen", 0}))); err != nil {
		w.t.Fatal(err)
	}
	b, _ := io.ReadAll(c)
	records := make(map[string]record)
	for _, r := range findRecords(b) {
		records[r.meta.Name] = r
	}
	return records
}
