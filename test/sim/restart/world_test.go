//go:build integration

package restart

import (
	"context"
	"encoding/base64"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

type world struct {
	t         *testing.T
	net       *simnet.Network
	dir       string
	log       *harness.Buffer
	authority *pki.Authority
	machines  []*machine
	divert    func() (backend string) // if set, may choose another backend for a connection to the balancer
}

// A machine keeps its address and files across restarts of its node.
type machine struct {
	*cluster.Node // nil while it is stopped
	w             *world
	cfg           cluster.Config
	addr          netip.AddrPort
	join          []string // seeds, at least one of which must answer, as with --join
	identity      string   // directory
	invitation    string
	process       *simnet.Process
}

func simulate(t *testing.T, test func(*testing.T, *world)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		authority, err := pki.NewAuthority("sim", pki.AuthorityConfig{})
		must(t, err)
		w := &world{t: t, net: simnet.New(testwait.Rand(t.Name()).Uint64()), dir: dir, log: new(harness.Buffer), authority: authority}
		defer w.end()
		test(t, w)
	})
}

func (w *world) end() {
	if log := w.log.String(); w.t.Failed() {
		w.t.Log(log[max(0, len(log)-20_000):])
	}
	for _, m := range w.machines {
		m.kill()
	}
	time.Sleep(time.Minute) // wait for memberlist's timers, so that its goroutines exit
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type option func(*machine)

func withDataDir(m *machine) { m.cfg.DataDir = filepath.Join(m.w.dir, m.cfg.Name, "data") }
func asLeaf(m *machine)      { m.cfg.Leaf = cluster.LeafAlways }

// withFiles gives the machine a manually issued certificate.
func withFiles(m *machine) {
	m.identity = filepath.Join(m.w.dir, m.cfg.Name, "identity")
	_, err := m.w.authority.Issue(m.identity, m.cfg.Name, pki.Leaf{})
	must(m.w.t, err)
	key := base64.StdEncoding.EncodeToString(make([]byte, 32))
	must(m.w.t, os.WriteFile(filepath.Join(m.identity, pki.FileGossipKeys), []byte(key), 0o600))
}

func joining(seed *machine) option {
	return func(m *machine) { m.join = append(m.join, seed.addr.String()) }
}

func retrying(seed *machine) option {
	return func(m *machine) { m.cfg.RetryJoin = append(m.cfg.RetryJoin, seed.addr.String()) }
}

func at(addr netip.AddrPort) option { return func(m *machine) { m.addr = addr } }

// newMachine returns a machine whose node has not started.
func (w *world) newMachine(name string, options ...option) *machine {
	m := &machine{w: w, addr: w.address(len(w.machines) + 1)}
	m.cfg = cluster.Config{Name: name, Hidden: true, Logger: slog.New(slog.NewTextHandler(w.log, nil))}
	for _, o := range options {
		o(m)
	}
	w.machines = append(w.machines, m)
	return m
}

func (w *world) address(number int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, byte(number >> 8), byte(number)}), cluster.DefaultPort)
}

// run starts a node on a new machine.
func (w *world) run(name string, options ...option) *machine {
	w.t.Helper()
	m := w.newMachine(name, options...)
	m.start()
	return m
}

// cluster starts the nodes n1, n2 and so on. The first is the seed of the others.
func (w *world) cluster(size int, options ...option) []*machine {
	w.t.Helper()
	all := []*machine{w.run("n1", options...)}
	for i := 2; i <= size; i++ {
		all = append(all, w.run(fmt.Sprint("n", i), append(slices.Clone(options), retrying(all[0]))...))
	}
	w.awaitUnited(15*time.Second, all...)
	time.Sleep(3 * time.Second) // let the nodes store their member lists
	return all
}

func (m *machine) start() {
	m.w.t.Helper()
	must(m.w.t, m.tryStart())
}

// open starts the node without joining.
func (m *machine) open() (err error) {
	m.process = m.w.net.Start(m.addr.Addr())
	m.process.Host().Power(true)
	cfg := m.cfg
	cfg.Bind = fmt.Sprint("0.0.0.0:", m.addr.Port())
	friend.Of(&cfg).Network = divertedNetwork{m.process, m.w}
	ctx, cancel := context.WithTimeout(m.w.t.Context(), time.Minute)
	defer cancel()
	if m.identity != "" {
		cfg.Security, err = cluster.OpenSecurity(ctx, m.identity, m.invitation, cfg)
	}
	if err == nil {
		m.Node, err = cluster.Start(cfg)
	}
	return err
}

// tryStart starts and joins as the agent does.
func (m *machine) tryStart() (err error) {
	must(m.w.t, m.open())
	ctx, cancel := context.WithTimeout(m.w.t.Context(), time.Minute)
	defer cancel()
	if len(m.join) > 0 && m.join[0] != m.addr.String() {
		_, err = m.Join(ctx, m.join...)
	} else {
		_, err = m.Bootstrap(ctx, m.join...)
	}
	if err != nil {
		m.leave()
	}
	return err
}

func (m *machine) leave() {
	must(m.w.t, m.Leave(m.w.t.Context()))
	time.Sleep(10 * time.Millisecond) // let the kernel send buffered data
	m.kill()
}

func (m *machine) kill() {
	if m.Node != nil {
		m.process.Kill()
		_ = m.Close()
		m.Node = nil
	}
}

// listed returns the names that the node lists with a status.
func (m *machine) listed(status cluster.Status) (names []string) {
	for _, member := range m.Members() {
		if member.Status == status {
			names = append(names, member.Name)
		}
	}
	return names
}

func (m *machine) missing() string {
	var names []string
	for _, member := range m.Missing() {
		names = append(names, member.Name)
	}
	return strings.Join(names, " ")
}

// listsExactly reports whether the node lists the running instances of all, and no others, as alive.
func (m *machine) listsExactly(all []*machine) bool {
	for _, other := range all {
		if member, _ := m.Member(other.Name()); member.Status != cluster.Alive || member.Instance != other.Instance() {
			return false
		}
	}
	return len(m.listed(cluster.Alive)) == len(all)
}

func (w *world) within(limit time.Duration, what string, ok func() bool) {
	w.t.Helper()
	for begun := time.Now(); !ok(); time.Sleep(100 * time.Millisecond) {
		if time.Since(begun) > limit {
			for _, m := range w.machines {
				if m.Node != nil {
					w.t.Logf("%s at %v lists %v", m.Name(), m.addr, m.listed(cluster.Alive))
				}
			}
			w.t.Fatalf("at %s, not within %v: %s", time.Now().Format(time.TimeOnly), limit, what)
		}
	}
}

func (w *world) awaitUnited(limit time.Duration, all ...*machine) {
	w.t.Helper()
	w.within(limit, "the nodes list exactly each other", func() bool {
		return !slices.ContainsFunc(all, func(m *machine) bool { return !m.listsExactly(all) })
	})
}

// partition separates some machines from all others.
func (w *world) partition(side ...*machine) (heal func()) {
	inside := func(ip netip.Addr) bool {
		return slices.ContainsFunc(side, func(m *machine) bool { return m.addr.Addr() == ip })
	}
	return w.net.Add(simnet.Fault{Cut: true, Hits: func(a, b netip.Addr) bool { return inside(a) != inside(b) }})
}

// limitRate limits a machine's inbound bandwidth, in bits per second.
func (w *world) limitRate(m *machine, rate int64) (end func()) {
	return w.net.Add(simnet.Fault{Rate: rate, Hits: func(_, to netip.Addr) bool { return to == m.addr.Addr() }})
}
