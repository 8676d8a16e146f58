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
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// securedCluster is a secured cluster whose nodes are processes. An attacker gets what it is said to have.
type securedCluster struct {
	t         testing.TB
	name      string
	authority *identity.Authority
	key       []byte // of gossip
	dir       string
	profile   cluster.Profile // default LAN: Local lists a node as failed that stands still for 3 s
	nodes     []*node
	elsewhere netip.AddrPort // where an attacker would like to have messages sent
}

func newCluster(t testing.TB) *securedCluster {
	t.Helper()
	w := &securedCluster{t: t, name: "attack-" + rand.Text()[:8], key: make([]byte, 32), dir: t.TempDir()}
	_, w.elsewhere = listenBystander(t)
	_, _ = rand.Read(w.key)
	var err error
	if w.authority, err = identity.NewAuthority(w.name, identity.AuthorityConfig{}); err != nil {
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

// issue makes the directory of a node.
func (w *securedCluster) issue(name string, leaf identity.Leaf) string {
	w.t.Helper()
	dir := filepath.Join(w.dir, name)
	if _, err := w.authority.Issue(dir, name, leaf); err != nil {
		w.t.Fatal(err)
	}
	w.write(name, identity.FileGossipKeys, base64.StdEncoding.EncodeToString(w.key)+"\n")
	return dir
}

func (w *securedCluster) write(name, file, text string) {
	w.t.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, name, file), []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
}

// identity is a certificate in the hands of an attacker.
func (w *securedCluster) identity(name string, leaf identity.Leaf) *identity.Identity {
	w.t.Helper()
	id, err := identity.Load(w.issue(name, leaf))
	if err != nil {
		w.t.Fatal(err)
	}
	return id
}

// node is a node in a process of its own.
type node struct {
	*process
	name           string
	initialMembers []cluster.Member // since the first attack; see bear
}

// start starts a node, has it join the first one, and waits until all know all.
func (w *securedCluster) start(name string, spec nodeSpec) *node {
	w.t.Helper()
	if spec.Dir == "" {
		spec.Dir = w.issue(name, identity.Leaf{})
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

// service is where a node offers one, as HOST:PORT.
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

// attack is one that a node has to bear.
type attack struct {
	name    string
	run     func(t testing.TB)
	counter func(*nodeStats) *uint64 // it has to move
	ignore  func(*nodeStats)         // sets to zero what may move, too; nil: nothing may
}

// withstand shows that an attack moves nothing at a node but a counter. What the node believes of others is compared with
// what it believed before the first one, so that an effect that comes late is seen at the next.
func (n *node) withstand(t *testing.T, a attack) {
	t.Run(a.name, func(t *testing.T) {
		defer func(t testing.TB) { n.t = t }(n.t)
		n.t = t
		// A late packet or a slow probe moves counters, too, but not each time.
		var before, after nodeStats
		for range 3 {
			if before, after = n.withstandOnce(t, a); before == after {
				return
			}
		}
		t.Errorf("other counters changed; before:\n%+v\nafter:\n%+v", before, after)
	})
}

// withstandOnce returns the counters that must not move, before and after the attack.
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
		r.Stats.Gossip.HealthScore = 0 // the machine's
		for _, listener := range []*sp.Stats{&r.Stats.Rep, &r.Stats.Pull} {
			listener.Pipes, listener.Pending = 0, 0 // connections of the attack before this one may be ending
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

// dialGossip opens a stream of gossip with a certificate.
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

// fetchRecords returns what a node gossips of itself and of others. A certificate is the simplest way to
// it; whoever has the key finds the same in every packet.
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
