package presence

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// These tests compare a node's member list with a model of the liveness that homes report. They reach the Tracker
// only through a driver, and state their own timeouts, so that they do not depend on how it is implemented.
// Each peer has one instance, and sends the node no direct traffic.

func TestMemberMatchesModel(t *testing.T) { checkModel(t, 100, false) }

func TestLeafMatchesModel(t *testing.T) { checkModel(t, 50, true) }

const (
	modelRevokedListed = 30 * time.Second // how long a revoked peer stays listed after it has failed
	modelResyncGap     = 10 * time.Minute // minimum time between two reconnections to a home for a missing record
)

// A modelReport is the content of a home's entry about a peer.
type modelReport struct {
	alive     bool
	hasRecord bool
	isGoodbye bool          // the record is the peer's goodbye
	list      wire.HomeList // a member receives the list only with the record of a live leaf
}

// A modelPeer is what the node should know about one peer.
type modelPeer struct {
	name      string
	isLeaf    bool
	isRevoked bool

	status    roster.Status // empty while the peer is unknown
	since     time.Time
	undated   bool // the node does not know when the peer went down
	forgotten bool
	invalid   bool // the record gives the revocation as the cause of the failure
	list      wire.HomeList

	reporters  map[string]bool // the homes whose reports keep the peer alive
	unreported time.Time       // when the last of those reports was withdrawn
}

func (p *modelPeer) become(status roster.Status) {
	if p.status != status {
		p.status, p.since, p.undated = status, time.Now(), false
	}
	if status == roster.Alive {
		p.forgotten = false
	}
}

// withdraw discards a home's report. The grace period starts when the last report is withdrawn.
func (p *modelPeer) withdraw(home string) {
	if p.reporters[home] {
		delete(p.reporters, home)
		p.unreported = time.Now()
	}
}

// vouch applies a home's valid report that the peer is alive. No report overrides a goodbye or a revocation.
func (p *modelPeer) vouch(home string) {
	p.reporters[home] = true
	switch {
	case p.status == roster.Left, p.invalid:
	case p.isRevoked:
		// The peer was already forgotten when it was revoked, so the node notices only now, and lists the failure anew.
		p.since, p.forgotten, p.invalid = time.Now(), false, true
	default:
		p.become(roster.Alive)
	}
}

// hearAsMember states the rules of a member. It accepts reports only about leaves, and only from the homes in the
// newest HomeList. A goodbye is accepted from any home.
func (p *modelPeer) hearAsMember(home string, r modelReport) {
	newest := p.list
	if r.hasRecord && r.list.Number > newest.Number {
		newest = r.list
	}
	switch {
	case !p.isLeaf:
	case r.isGoodbye:
		p.become(roster.Left)
	case r.alive && slices.Contains(newest.Homes, home):
		p.list = newest
		maps.DeleteFunc(p.reporters, func(name string, _ bool) bool { return !slices.Contains(newest.Homes, name) })
		p.vouch(home)
	}
}

// hearAsLeaf states the rules of a leaf. It accepts reports about all peers from every home. A reported failure applies
// immediately, unless another home reports the peer as alive.
func (p *modelPeer) hearAsLeaf(home string, r modelReport) {
	before := p.status
	switch {
	case before == roster.Left:
		return
	case r.isGoodbye:
		p.become(roster.Left)
	case r.alive:
		p.vouch(home)
	case len(p.reporters) > 0:
		return
	default:
		p.become(roster.Failed)
	}
	if p.status != before && p.status != roster.Alive && before != roster.Alive {
		p.undated = true // the node did not see the peer go down
	}
	p.list = wire.HomeList{Homes: r.list.Homes}
}

// setRevoked applies a revocation or its removal. The reports from before the revocation count again afterward, unless
// their homes have sent another report or disconnected in between.
func (p *modelPeer) setRevoked(isRevoked bool) {
	p.isRevoked = isRevoked
	switch {
	case isRevoked && (p.status == roster.Alive || p.status == roster.Failed && !p.forgotten):
		p.become(roster.Failed)
		p.invalid, p.undated = true, false
	case !isRevoked && p.invalid:
		p.invalid, p.since = false, time.Now()
		if len(p.reporters) > 0 {
			p.become(roster.Alive)
		}
	}
}

// A machine applies each random operation to both the node and the model.
type machine struct {
	driver *driver
	asLeaf bool
	grace  time.Duration
	homes  []string
	peers  []*modelPeer

	lists     map[string][]wire.HomeList // the lists that each leaf has signed, oldest first
	connected map[string]bool
	resynced  map[string]time.Time // when the node last closed each home's connection for a missing record
	rejected  map[string]bool      // the homes whose current connections have reported a revoked peer as alive
}

func checkModel(t *testing.T, cases int, asLeaf bool) {
	property.Check(t, cases, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			driver := startDriver(t, asLeaf)
			m := &machine{
				driver: driver, asLeaf: asLeaf, grace: grace,
				homes: []string{"home1", "home2", "home3"},
				peers: []*modelPeer{{name: "leaf1", isLeaf: true}, {name: "leaf2", isLeaf: true}, {name: "member"}},
				lists: make(map[string][]wire.HomeList), connected: make(map[string]bool), resynced: make(map[string]time.Time),
				rejected: make(map[string]bool),
			}
			for _, p := range m.peers {
				p.reporters = make(map[string]bool)
				m.signList(t, p)
			}
			for _, home := range m.homes {
				m.connect(home)
			}
			t.Repeat(map[string]func(*rapid.T){
				"alive": m.reportAlive, "alive without record": m.reportAliveWithoutRecord, "lost": m.reportLost,
				"move": m.move, "any list": m.reportAnyList, "goodbye": m.reportGoodbye,
				"connection": m.toggleConnection, "certificate": m.toggleCertificate, "wait": m.wait,
				"": m.check,
			})
			// Disconnect the homes one at a time, to reveal which reports the node still holds.
			for _, home := range rapid.Permutation(m.homes).Draw(t, "final order") {
				m.disconnect(home)
				time.Sleep(2 * m.grace)
				m.check(t)
			}
		})
	})
}

func (m *machine) drawPeer(t *rapid.T) *modelPeer {
	return m.peers[rapid.IntRange(0, len(m.peers)-1).Draw(t, "peer")]
}

func (m *machine) drawHome(t *rapid.T) string {
	return rapid.SampledFrom(m.homes).Draw(t, "home")
}

func (m *machine) newestList(p *modelPeer) wire.HomeList {
	return m.lists[p.name][len(m.lists[p.name])-1]
}

// signList makes a leaf choose one or two homes. The node learns of them only from a later report.
func (m *machine) signList(t *rapid.T, p *modelPeer) {
	var list wire.HomeList
	if p.isLeaf {
		list.Number = uint64(len(m.lists[p.name]) + 1)
		list.Homes = rapid.SliceOfNDistinct(rapid.SampledFrom(m.homes), 1, 2, rapid.ID).Draw(t, "homes")
	}
	m.lists[p.name] = append(m.lists[p.name], list)
}

// reportAlive sends the peer's record and newest list from a home in that list.
func (m *machine) reportAlive(t *rapid.T) { m.reportFromOwnHome(t, m.drawPeer(t)) }

func (m *machine) move(t *rapid.T) {
	p := m.drawPeer(t)
	m.signList(t, p)
	m.reportFromOwnHome(t, p)
}

func (m *machine) reportFromOwnHome(t *rapid.T, p *modelPeer) {
	list, homes := m.newestList(p), m.homes
	if p.isLeaf {
		homes = list.Homes
	}
	m.report(t, rapid.SampledFrom(homes).Draw(t, "home"), p, modelReport{alive: true, hasRecord: true, list: list})
}

// reportAnyList sends a list that may be outdated, from a home that may not be in it.
func (m *machine) reportAnyList(t *rapid.T) {
	p := m.drawPeer(t)
	if rapid.Bool().Draw(t, "signs first") {
		m.signList(t, p)
	}
	list := rapid.SampledFrom(m.lists[p.name]).Draw(t, "list")
	m.report(t, m.drawHome(t), p, modelReport{alive: true, hasRecord: true, list: list})
}

func (m *machine) reportAliveWithoutRecord(t *rapid.T) {
	p := m.drawPeer(t)
	m.report(t, m.drawHome(t), p, modelReport{alive: true, list: m.newestList(p)})
}

func (m *machine) reportLost(t *rapid.T) {
	p := m.drawPeer(t)
	m.report(t, m.drawHome(t), p, modelReport{hasRecord: rapid.Bool().Draw(t, "has record"), list: m.newestList(p)})
}

func (m *machine) reportGoodbye(t *rapid.T) {
	if rapid.IntRange(0, 4).Draw(t, "chance") != 4 {
		return // a goodbye is final, so frequent ones would leave little else to test
	}
	p := m.drawPeer(t)
	m.report(t, m.drawHome(t), p, modelReport{hasRecord: true, isGoodbye: true, list: m.newestList(p)})
}

// report delivers r, after reconnecting the home if necessary.
func (m *machine) report(t *rapid.T, home string, p *modelPeer, r modelReport) {
	m.connect(home)
	entry := wire.Entry{Key: keyOf(p.name), Alive: r.alive}
	if r.hasRecord {
		entry.Record = m.driver.signRecord(p.name, p.isLeaf, r.isGoodbye)
	}
	if m.asLeaf {
		entry.Homes = r.list.Homes
	} else if r.alive && r.hasRecord && p.isLeaf {
		entry.HomeList = r.list.Append(nil)
	}
	closed := m.driver.deliver(home, entry)

	if r.hasRecord && p.isRevoked {
		m.rejected[home] = m.rejected[home] || r.alive
		r = modelReport{list: r.list} // a report with an invalid signature means that the home has lost the peer
	}
	p.withdraw(home) // each report replaces the home's previous one
	wantClosed := false
	switch {
	case p.status == "" && !r.hasRecord:
		// The node cannot list a peer without its record, so it reconnects to receive the home's full list.
		wantClosed = r.alive && time.Since(m.resynced[home]) >= modelResyncGap
	case m.asLeaf:
		p.hearAsLeaf(home, r)
	default:
		p.hearAsMember(home, r)
	}
	if p.invalid && p.reporters[home] {
		delete(p.reporters, home)
		m.rejected[home] = true
	}
	if closed != wantClosed {
		t.Fatalf("the node closed the connection to %s: got %v, want %v", home, closed, wantClosed)
	}
	if closed {
		m.resynced[home] = time.Now()
		m.disconnect(home)
	}
}

func (m *machine) toggleConnection(t *rapid.T) {
	if home := m.drawHome(t); m.connected[home] {
		m.disconnect(home)
	} else {
		m.connect(home)
	}
}

func (m *machine) connect(home string) {
	if !m.connected[home] {
		m.connected[home] = true
		m.driver.connect(home)
	}
}

func (m *machine) disconnect(home string) {
	if m.connected[home] {
		m.connected[home], m.rejected[home] = false, false
		m.driver.disconnect(home)
		for _, p := range m.peers {
			p.withdraw(home)
		}
	}
}

func (m *machine) toggleCertificate(t *rapid.T) {
	p := m.drawPeer(t)
	p.setRevoked(!p.isRevoked)
	m.driver.setRevoked(p.name, p.isRevoked)
	// A home does not repeat a rejected report, so the node reconnects to receive the home's full list.
	for _, home := range m.homes {
		if m.connected[home] && m.driver.isClosed(home) != m.rejected[home] {
			t.Fatalf("the node closed the connection to %s: got %v, want %v", home, !m.rejected[home], m.rejected[home])
		}
		if m.rejected[home] {
			m.disconnect(home)
		}
	}
}

// wait sleeps for less than the grace period, for more, or for long enough to unlist a revoked peer. Five units end
// just before the grace period does, and six just after the latest allowed failure, so no check falls in between.
func (m *machine) wait(t *rapid.T) {
	unit := 2 * m.grace / 11
	time.Sleep(unit * rapid.SampledFrom([]time.Duration{1, 3, 5, 6, modelRevokedListed/unit + 1}).Draw(t, "units"))
}

// check applies the rules that depend on time, and compares each peer's record with the model.
func (m *machine) check(t *rapid.T) {
	m.driver.settle()
	for _, p := range m.peers {
		got := m.driver.record(p.name)
		if (got == nil) != (p.status == "") {
			t.Fatalf("%s has a record: got %v, want status %q", p.name, got != nil, p.status)
		}
		if got == nil {
			continue
		}
		if due := p.unreported.Add(m.grace); p.status == roster.Alive && len(p.reporters) == 0 && time.Now().After(due) {
			p.become(roster.Failed)
			p.since = due
			// The node may notice up to a twelfth of the grace period late.
			if late := got.Since.Sub(due); late > 0 && late <= m.grace/12 {
				p.since = got.Since
			}
		}
		if p.invalid {
			p.forgotten = time.Since(p.since) >= modelRevokedListed
		}

		const format = "%s for %v, undated %v, forgotten %v, invalid certificate %v"
		have := fmt.Sprintf(format, got.Status, time.Since(got.Since), got.Undated, got.Forgotten, got.CertificateErr != nil)
		want := fmt.Sprintf(format, p.status, time.Since(p.since), p.undated, p.forgotten, p.invalid)
		if have != want {
			t.Fatalf("%s:\ngot  %s\nwant %s", p.name, have, want)
		}
		if p.status != roster.Left && (got.HomeList.Number != p.list.Number || !slices.Equal(got.HomeList.Homes, p.list.Homes)) {
			t.Fatalf("%s: got list %d with %v, want list %d with %v", p.name, got.HomeList.Number, got.HomeList.Homes, p.list.Number, p.list.Homes)
		}
	}
}
