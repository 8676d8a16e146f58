//go:build integration

package sim

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// TestAnyMachineRecovers runs seeded random sequences of events. PARLEY_TEST_COUNT sets the number of sequences.
func TestAnyMachineRecovers(t *testing.T) {
	runs := testwait.Count(testwait.Size(12, 60))
	var played tally
	t.Cleanup(func() {
		t.Logf("events: %v", played.counts)
		for _, e := range events {
			if played.counts[runEnded] >= 12 && played.counts[e.name] == 0 {
				t.Errorf("no run has played %q", e.name)
			}
		}
	})
	for run := range runs {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(w *world) {
				g := newGame(w)
				for range eventsPerRun {
					if e := pick(g.rnd, events); g.play(e) {
						played.add(e.name)
					}
				}
				g.healAndCheck()
				played.add(runEnded)
			})
		})
	}
}

const (
	eventsPerRun = 16
	runEnded     = "runs"
)

type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = make(map[string]int)
	}
	t.counts[name]++
}

// event is something that happens to a cluster. play reports false if it was not possible.
type event struct {
	name string
	play func(*game) bool
}

var events = []event{
	{"invite a node", (*game).inviteNode},
	{"revoke a node", (*game).revokeNode},
	{"restore a node", (*game).restoreNode},
	{"restore all servers and the CA", (*game).restoreSite},
	{"rebuild the first server from an old CA", (*game).rebuildFromOldCA},
	{"wipe a trust file", (*game).wipeTrust},
	{"wipe a machine", (*game).wipeMachine},
	{"switch a node off or on", (*game).switchNode},
	{"cut a node off", (*game).cutNode},
	{"restore the CA", (*game).restoreCA},
	{"wipe the charter of the CA", (*game).wipeCA},
	{"revoke offline", (*game).revokeOffline},
	{"invite a held name offline", (*game).inviteOffline},
	{"sleep for days", (*game).sleep},
}

// game is one random sequence. The first server's address is the seed in all invitations.
type game struct {
	*world
	rnd       *rand.Rand
	seed      netip.Addr
	caBackups []backup
	heals     []func()
}

func pick[T any](rnd *rand.Rand, all []T) T { return all[rnd.IntN(len(all))] }

func newGame(w *world) *game {
	g := &game{world: w, rnd: testwait.Rand(w.t.Name())}
	first := w.startFirst("first")
	g.seed = first.ip
	g.takeBackups()
	for i := range g.rnd.IntN(3) {
		w.add(first, fmt.Sprint("server", i), g.rnd.IntN(3) > 0, false)
		g.takeBackups()
	}
	for i := range 1 + g.rnd.IntN(2) {
		w.add(first, fmt.Sprint("leaf", i), false, true)
		g.takeBackups()
	}
	return g
}

func (g *game) takeBackups() {
	g.caBackups = append(g.caBackups, backUp(g.t, g.ca))
	for _, m := range g.valid() {
		m.backups = append(m.backups, m.disk())
	}
}

func (g *game) play(e event) bool {
	if !e.play(g) {
		return false
	}
	time.Sleep(pick(g.rnd, []time.Duration{time.Second, 5 * time.Second, 40 * time.Second}))
	g.takeBackups()
	return true
}

// any returns a valid machine that passes the test, or nil.
func (g *game) any(test func(*machine) bool) *machine {
	if found := g.where(test); len(found) > 0 {
		return pick(g.rnd, found)
	}
	return nil
}

func anyMachine(*machine) bool        { return true }
func isRunningServer(m *machine) bool { return m.node != nil && !m.leaf }

func (g *game) isNotSeed(m *machine) bool { return m.ip != g.seed }

// survives reports whether a copy of every invitation and revocation would remain if a machine's disk were replaced.
// A nil machine stands for the CA. Recovery from losing the last copy is impossible.
func (g *game) survives(replaced *machine, disk backup) bool {
	disks := []backup{disk}
	if replaced != nil {
		disks = append(disks, backUp(g.t, g.ca))
	}
	for _, m := range g.where(func(m *machine) bool { return m != replaced }) {
		disks = append(disks, m.disk())
	}
	return g.hasEverything(g.unionOf(disks...))
}

// needsIntroduction reports whether m is a rebuilt server that some node does not know yet. Its trust file then has the
// only copy of its introduction.
func (g *game) needsIntroduction(m *machine) bool {
	var stored charter.Stored
	if json.Unmarshal(m.disk()[fileTrust], &stored) != nil || stored.Introduction == nil {
		return false
	}
	return slices.ContainsFunc(g.valid(), func(other *machine) bool {
		_, isKnown := g.unionOf(other.disk()).GrantOf(m.serial)
		return !isKnown
	})
}

func (g *game) inviteNode() bool {
	through := g.any(isRunningServer)
	if through == nil {
		return false
	}
	name, leaf := fmt.Sprint("node", len(g.caBackups)), g.rnd.IntN(2) == 0
	g.note("invite %s through %s; leaf: %v", name, through.name, leaf)
	return g.inviteAndStart(through, name, g.newAddress(), leaf)
}

// inviteAndStart reports whether it succeeded. It fails if the seed or all issuers are off, for example.
func (g *game) inviteAndStart(through *machine, name string, ip netip.Addr, leaf bool) bool {
	subject, issuer := name, !leaf && g.rnd.IntN(2) == 0
	if !issuer && g.rnd.IntN(3) == 0 {
		subject = "*" + name
	}
	invitation, err := g.invite(through, subject, issuer)
	if err == nil {
		_, err = g.enroll(name, ip, leaf, invitation)
	}
	if err != nil {
		g.note("  that has failed: %v", err)
	}
	return err == nil
}

func (g *game) revokeNode() bool {
	victim := g.any(g.isNotSeed)
	through := g.any(func(m *machine) bool { return isRunningServer(m) && m != victim })
	if victim == nil || through == nil || !g.survives(victim, nil) {
		return false
	}
	g.note("revoke %s through %s", victim.name, through.name)
	return g.revoke(through, victim) == nil
}

func (g *game) revokeOffline() bool {
	victim := g.any(g.isNotSeed)
	if victim == nil || !g.survives(victim, nil) {
		return false
	}
	g.note("revoke %s offline", victim.name)
	return g.revoke(nil, victim) == nil
}

// inviteOffline uses an outdated copy of the CA to create an invitation for a name that is already in use. The
// invitation is never used.
func (g *game) inviteOffline() bool {
	g.restoreOldestCA()
	known := g.unionOf(backUp(g.t, g.ca))
	holder := g.any(func(m *machine) bool {
		_, isKnown := known.GrantOf(m.serial)
		return !isKnown
	})
	if holder == nil {
		return false
	}
	g.note("invite %s offline", holder.name)
	invitation, _ := g.invite(nil, holder.name, false) // it is never published
	return invitation != ""
}

func (g *game) restoreNode() bool {
	m := g.any(anyMachine)
	if len(m.backups) == 0 {
		return false
	}
	i := g.rnd.IntN(len(m.backups))
	if !g.survives(m, m.backups[i]) {
		return false
	}
	g.note("restore %s from backup %d of %d", m.name, i+1, len(m.backups))
	m.replaceDisk(m.backups[i])
	return true
}

// restoreSite restores the oldest backups wherever that loses nothing, which often leaves only the leaves up to date.
func (g *game) restoreSite() bool {
	servers := g.where(func(m *machine) bool { return !m.leaf && len(m.backups) > 0 })
	running := g.where(isRunningServer)
	for _, m := range running {
		m.off()
	}
	restored := g.restoreOldestCA()
	for _, m := range servers {
		if g.survives(m, m.backups[0]) {
			g.note("restore %s from its first backup", m.name)
			m.replaceDisk(m.backups[0])
			restored = true
		}
	}
	for _, m := range running {
		must(g.t, m.on())
	}
	return restored
}

func (g *game) restoreOldestCA() bool {
	if !g.survives(nil, g.caBackups[0]) {
		return false
	}
	g.note("restore the CA from its first backup")
	g.caBackups[0].restore(g.t, g.ca)
	return true
}

func (g *game) rebuildFromOldCA() bool {
	return g.restoreOldestCA() && g.replace(g.any(func(m *machine) bool { return m.ip == g.seed }))
}

func (g *game) wipeTrust() bool {
	m := g.any(anyMachine)
	disk := m.disk().without(fileTrust)
	if !g.survives(m, disk) || g.needsIntroduction(m) {
		return false
	}
	g.note("%s loses its trust file", m.name)
	m.replaceDisk(disk)
	return true
}

func (g *game) wipeMachine() bool { return g.replace(g.any(anyMachine)) }

// replace follows the manual's recipes for a lost node and a lost first machine.
func (g *game) replace(lost *machine) bool {
	through := g.any(func(m *machine) bool { return isRunningServer(m) && m != lost })
	if !g.survives(lost, nil) {
		return false
	}
	switch {
	case lost.ip == g.seed && g.unionOf(backUp(g.t, g.ca)).Exists():
		g.note("%s is lost, and rebuilt from the CA", lost.name)
		g.rebuild(lost)
		return true
	case lost.ip != g.seed && through != nil:
		g.note("%s is lost, and invited again through %s", lost.name, through.name)
		if g.revoke(through, lost) != nil {
			return false
		}
		lost.off()
		g.inviteAndStart(through, lost.name, lost.ip, lost.leaf)
		return true
	}
	return false
}

func (g *game) switchNode() bool {
	m := g.any(anyMachine)
	if m.node == nil {
		g.note("switch %s on", m.name)
		must(g.t, m.on())
	} else {
		g.note("switch %s off", m.name)
		m.off()
	}
	return true
}

func (g *game) cutNode() bool {
	m := g.any(g.isNotSeed)
	if m == nil {
		return false
	}
	g.note("cut %s off", m.name)
	g.heals = append(g.heals, g.net.Add(simnet.Fault{Cut: true, Hits: func(a, b netip.Addr) bool { return (a == m.ip) != (b == m.ip) }}))
	return true
}

func (g *game) restoreCA() bool {
	i := g.rnd.IntN(len(g.caBackups))
	if !g.survives(nil, g.caBackups[i]) {
		return false
	}
	g.note("restore the CA from backup %d of %d", i+1, len(g.caBackups))
	g.caBackups[i].restore(g.t, g.ca)
	return true
}

func (g *game) wipeCA() bool {
	disk := backUp(g.t, g.ca).without(charter.FileSigned)
	if !g.survives(nil, disk) {
		return false
	}
	g.note("the CA loses its charter")
	disk.restore(g.t, g.ca)
	return true
}

// sleep lets invitations expire and renewals become due. It stops all machines first, to keep the simulation fast.
func (g *game) sleep() bool {
	running := slices.DeleteFunc(slices.Clone(g.machines), func(m *machine) bool { return m.node == nil })
	for _, m := range running {
		m.off()
	}
	days := pick(g.rnd, []time.Duration{2, 5, 35})
	g.note("all sleep for %d days", days)
	time.Sleep(days * 24 * time.Hour)
	for _, m := range running {
		if err := m.on(); !m.revoked {
			must(g.t, err)
		}
	}
	return true
}

// healAndCheck removes all faults. If the nodes hold every invitation and revocation, they must recover without the
// CA.
func (g *game) healAndCheck() {
	g.note("heal")
	for _, heal := range g.heals {
		heal()
	}
	var disks []backup
	for _, m := range g.valid() {
		disks = append(disks, m.disk())
	}
	needsCA := !g.hasEverything(g.unionOf(disks...))
	for _, m := range g.valid() {
		must(g.t, m.on())
	}
	if !needsCA {
		g.expectRecovery()
	}
	seed := g.any(func(m *machine) bool { return m.ip == g.seed })
	g.expectHonestList(seed)
	g.note("ca sync")
	g.sync(seed)
	g.expectRecovery()
	g.expectExactList(seed)
}
