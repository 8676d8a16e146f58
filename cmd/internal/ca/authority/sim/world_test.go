//go:build integration

package sim

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

// commandTime is the default timeout of a "parley ca" command.
const commandTime = 30 * time.Second

// world is a network with machines and a CA directory.
type world struct {
	t        *testing.T
	net      *simnet.Network
	log      *harness.Buffer
	signer   *pki.Authority
	ca       string
	machines []*machine
}

// machine is one identity with its disk. A rebuilt machine is a new one, with the same name and address.
type machine struct {
	node    *parley.Node // nil while it is off
	w       *world
	name    string
	ip      netip.Addr
	cfg     parley.Config
	process *simnet.Process
	serial  string // the certificate's serial number, which a renewal preserves
	leaf    bool
	backups []backup

	revoked   bool
	revokedAt charter.Stamp
}

func simulate(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, net: simnet.New(testwait.Rand(t.Name()).Uint64()), log: new(harness.Buffer), ca: t.TempDir()}
		var err error
		w.signer, err = pki.NewAuthority("sim", pki.AuthorityConfig{})
		must(t, err)
		must(t, issued.Begin(w.ca))
		defer w.end()
		test(w)
	})
}

func (w *world) end() {
	if log := w.log.String(); w.t.Failed() {
		w.t.Log(log[max(0, len(log)-20_000):])
	}
	for _, m := range w.machines {
		m.off()
	}
	time.Sleep(3 * time.Minute) // memberlist's goroutines exit on timers
}

// note records a step, which a failed test prints.
func (w *world) note(format string, args ...any) {
	w.t.Helper()
	w.t.Logf("%s %s", time.Now().Format(time.DateTime), fmt.Sprintf(format, args...))
}

func (w *world) newAddress() netip.Addr {
	return netip.AddrFrom4([4]byte{10, 1, 0, byte(len(w.machines) + 1)})
}

func (w *world) newMachine(name string, ip netip.Addr) *machine {
	m := &machine{w: w, name: name, ip: ip}
	dir := w.t.TempDir()
	m.cfg = parley.Config{
		Name: name, Bind: "0.0.0.0:7946", DataDir: dir, Identity: filepath.Join(dir, "identity"),
		IgnoreSignals: true, Logger: slog.New(slog.NewTextHandler(w.log, nil)),
		Handler: unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil }),
	}
	preset.Agent(&m.cfg)
	w.machines = append(w.machines, m)
	return m
}

// on starts the node. If the first join fails, the node keeps retrying, as with --retry-join.
func (m *machine) on() error {
	if m.node != nil {
		return nil
	}
	m.process = m.w.net.Start(m.ip)
	cfg := m.cfg
	friend.Of(&cfg.Cluster).Network = m.process
	friend.Of(&cfg.Mail).Network = m.process
	node, err := parley.Start(cfg)
	if err != nil {
		m.process.Kill()
		return err
	}
	m.node, m.serial = node, node.Cluster.Identity().Certificate().SerialNumber.Text(16)
	ctx, cancel := context.WithTimeout(m.w.t.Context(), 20*time.Second)
	defer cancel()
	if err := node.Join(ctx); err != nil {
		m.w.note("%s has not joined yet: %v", m.name, err)
	}
	return nil
}

// off simulates a crash.
func (m *machine) off() {
	if m.node != nil {
		m.process.Kill()
		_ = m.node.Close()
		m.node = nil
	}
}

// replaceDisk replaces the machine's files, and restarts it if it was on.
func (m *machine) replaceDisk(b backup) {
	wasOn := m.node != nil
	m.off()
	b.restore(m.w.t, m.cfg.DataDir)
	if wasOn {
		must(m.w.t, m.on())
	}
}

func (m *machine) disk() backup { return backUp(m.w.t, m.cfg.DataDir) }

func (m *machine) charter() *charter.State {
	return friend.Of(m.node.Cluster.Identity()).Charter.State()
}

func (m *machine) send(to *machine) error {
	ctx, cancel := context.WithTimeout(m.w.t.Context(), 5*time.Second)
	defer cancel()
	return m.node.Mail.Send(ctx, to.name, "topic", nil)
}

func (m *machine) lists(other *machine) bool {
	member, _ := m.node.Cluster.Member(other.name)
	return member.Status == cluster.Alive && member.Instance == other.node.Cluster.Instance()
}

// where returns the machines that are not revoked and pass a test.
func (w *world) where(test func(*machine) bool) []*machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m.revoked || !test(m) })
}

func (w *world) valid() []*machine { return w.where(func(*machine) bool { return true }) }

// command runs a "parley ca" command through a node, or offline if through is nil.
func (w *world) command(through *machine, work func(context.Context, *authority.Editor) error) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), commandTime)
	defer cancel()
	editor, err := authority.Open(ctx, w.ca, w.signer, func(format string, args ...any) { w.note("  ca: "+format, args...) })
	must(w.t, err)
	defer editor.Close()
	if through == nil {
		editor.GoOffline(fmt.Errorf("no agent is running"))
	} else {
		must(w.t, editor.Connect(ctx, &agent.Node{Cluster: through.node.Cluster}))
	}
	return work(ctx, editor)
}

// startFirst creates the cluster and starts its first server.
func (w *world) startFirst(name string) *machine {
	m := w.newMachine(name, w.newAddress())
	must(w.t, w.command(nil, func(_ context.Context, o *authority.Editor) error {
		return o.Create(m.cfg.Identity, name, []string{m.ip.String()})
	}))
	must(w.t, m.on())
	return m
}

// invite returns an invitation that is valid for an hour. It also returns an error if no node received it.
func (w *world) invite(through *machine, name string, issuer bool) (invitation string, err error) {
	err = w.command(through, func(ctx context.Context, o *authority.Editor) error {
		terms := charter.Terms{Until: time.Now().Add(time.Hour), Issuer: issuer}
		invitations, outcome, err := o.Invite(ctx, authority.Request{Terms: terms, Names: []string{name}})
		if err != nil {
			return err
		}
		invitation = invitations[0].Reveal()
		return outcome.Unpublished
	})
	return invitation, err
}

func (w *world) mustInvite(through *machine, name string) string {
	w.t.Helper()
	invitation, err := w.invite(through, name, false)
	must(w.t, err)
	return invitation
}

// enroll starts a new machine with an invitation. If that fails, the machine is discarded.
func (w *world) enroll(name string, ip netip.Addr, leaf bool, invitation string) (*machine, error) {
	m := w.newMachine(name, ip)
	m.leaf, m.cfg.Invitation = leaf, invitation
	if leaf {
		w.net.Firewall(ip, nil)
	}
	if err := m.on(); err != nil {
		w.machines = w.machines[:len(w.machines)-1]
		return nil, err
	}
	return m, nil
}

// add invites and starts a machine, which must succeed.
func (w *world) add(through *machine, name string, issuer, leaf bool) *machine {
	w.t.Helper()
	invitation, err := w.invite(through, name, issuer)
	must(w.t, err)
	m, err := w.enroll(name, w.newAddress(), leaf, invitation)
	must(w.t, err)
	return m
}

// revoke succeeds once the CA directory has the revocation, whether a node has it or not.
func (w *world) revoke(through, victim *machine) error {
	err := w.command(through, func(ctx context.Context, o *authority.Editor) error {
		_, err := o.Revoke(ctx, []string{"node:" + victim.name})
		return err
	})
	if err != nil {
		return err
	}
	victim.revoked = true
	victim.revokedAt = w.unionOf(backUp(w.t, w.ca)).Charter().Revoked[victim.name]
	return nil
}

// rebuild replaces a server that has lost its disk, with only the CA directory.
func (w *world) rebuild(lost *machine) *machine {
	lost.off()
	must(w.t, w.revoke(nil, lost))
	m := w.newMachine(lost.name, lost.ip)
	must(w.t, w.command(nil, func(ctx context.Context, o *authority.Editor) error {
		return o.Rebuild(ctx, m.cfg.Identity, m.name, nil)
	}))
	must(w.t, m.on())
	return m
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
