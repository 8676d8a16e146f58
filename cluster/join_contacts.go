package cluster

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/friend"
)

// contacts knows the nodes that this node expects in its cluster but may not list: its seeds, and the members that it
// remembers. It decides whether the node has joined (join_pending.go), and dials nothing.
type contacts struct {
	*core
	dialer   *dialer
	expected map[string]bool // the members that had not left when the node last stopped; read-only

	// These fields are safe for concurrent use.
	seeds             seeds.Book
	peerCache         *peercache.Cache
	revocationSources atomic.Pointer[[]netip.AddrPort] // addresses of unreachable seeds and failed members, to ask for revocations
	caughtUp          atomic.Bool                      // the list of departed nodes has been fetched, or is being fetched
	catchUpFailed     atomic.Bool                      // set if no member responded to catchUpOnDemand

	// The roster's lock guards this block.
	absent      absent
	formerPeers []peercache.Peer // peers from before the restart, kept until noticeMove has used them
}

func newContacts(base *core, d *dialer) *contacts {
	s := base.settings
	c := &contacts{core: base, dialer: d, peerCache: peercache.Load(base.name, s.Cluster, s.peerCacheDir())}
	c.absent = loadAbsent(c.peerCache, s)
	c.expected = c.absent.expectedMembers()
	c.formerPeers = slices.Collect(maps.Values(c.absent.peers))
	_ = c.seeds.Add(s.seeds) // Config.check has already limited their number
	if c.identity != nil {
		for _, text := range friend.Of(c.identity).Charter.Seeds() {
			if s, err := seeds.Parse(text, DefaultPort); err == nil {
				c.seeds.AddImplicit(s)
			}
		}
	}
	c.roster.Changes.Subscribe(c.noteChangeLocked)
	return c
}

// hasOtherSeed reports whether the user has given a seed that is not this node itself.
func (c *contacts) hasOtherSeed() bool {
	return slices.ContainsFunc(c.seeds.Explicit(), func(e seeds.Entry) bool { return !errors.Is(e.Err, ErrSelf) })
}

// absent tracks peers that are not in the member list: those that left or were forgotten, and those saved before a
// restart. A peer is removed when it is alive again, or by expireAbsent. The roster's lock guards the fields.
type absent struct {
	peers        map[string]peercache.Peer // by name
	storedLeaves int                       // number of leaves loaded into peers; they do not count against the member limit

	// vacated holds addresses that members, including this node, gave up when they restarted at a new address.
	// Containers that restart together often swap addresses.
	vacated map[netip.AddrPort]time.Time

	loaded    time.Time
	wasMember bool            // this node was a member rather than a leaf before it restarted
	survivors map[string]bool // keys of the members that kept running across this node's restart
}

const maxVacated = 16

func (a *absent) noteVacated(addr netip.AddrPort) {
	a.vacated[addr] = time.Now()
	if len(a.vacated) > maxVacated {
		delete(a.vacated, slices.MinFunc(slices.Collect(maps.Keys(a.vacated)), func(x, y netip.AddrPort) int { return a.vacated[x].Compare(a.vacated[y]) }))
	}
}

func loadAbsent(memory *peercache.Cache, s *settings) absent {
	a := absent{
		peers:     make(map[string]peercache.Peer),
		vacated:   make(map[netip.AddrPort]time.Time),
		survivors: make(map[string]bool),
		loaded:    time.Now(),
	}
	for _, m := range memory.Members() {
		a.peers[m.Name] = peercache.Peer{Name: m.Name, Addrs: m.Addrs(), Status: peercache.StatusUnknown, Since: a.loaded}
	}
	if s.Observer {
		return a
	}
	stored := memory.LoadRoster(s.peerCacheDir())
	if stored.Self.IsValid() {
		a.noteVacated(stored.Self)
		a.wasMember = true
	}
	members := 0
	for _, p := range stored.Peers {
		switch isLeaf := len(p.Addrs) == 0; {
		case isLeaf && a.storedLeaves < roster.MaxLeaves:
			a.storedLeaves++
		case !isLeaf && members < s.MaxMembers:
			members++
		default:
			continue
		}
		if p.Status == peercache.StatusAlive || p.Since.After(a.loaded) {
			p.Since = a.loaded
		}
		a.peers[p.Name] = p
	}
	delete(a.peers, s.Name)
	return a
}

// noteChangeLocked updates the absent peers when the current record for a name changes.
func (c *contacts) noteChangeLocked(change roster.Change) {
	a, before, r := &c.absent, change.Before, change.After
	if !change.IsListed() || r == nil || r.Name == c.name {
		return
	}
	if r.Alive() && !r.Leaf && (!before.Alive() || before.Key != r.Key) {
		if p, ok := a.peers[r.Name]; ok && p.Epoch == r.Epoch {
			a.survivors[r.Key] = true
		}
		former := a.peers[r.Name].Addrs
		if before != nil && !before.Leaf && before.Key != r.Key {
			former = before.Addrs()
		}
		for _, addr := range former {
			if !slices.Contains(r.Addrs(), addr) {
				a.noteVacated(addr)
			}
		}
	}
	switch {
	case r.Forgotten:
		c.noteAbsentLocked(peercache.Peer{Name: r.Name, Status: peercache.StatusForgotten, Since: time.Now()})
	case r.Alive(), r.IsRevoked(), r.Leaf:
		delete(a.peers, r.Name)
	case r.Status == roster.Left:
		c.noteAbsentLocked(peercache.Peer{Name: r.Name, Addrs: c.contactOf(r).Addrs(), Status: peercache.StatusLeft, Since: r.Since})
		c.roster.RequestRejoin()
	}
}

// noteAbsentLocked adds p to the absent peers. At the member limit, it evicts the peer that has been gone longest.
func (c *contacts) noteAbsentLocked(p peercache.Peer) {
	peers := c.absent.peers
	peers[p.Name] = p
	if len(peers) <= c.settings.MaxMembers+c.absent.storedLeaves {
		return
	}
	for _, other := range peers {
		if other.Since.Before(p.Since) {
			p = other
		}
	}
	delete(peers, p.Name)
}

// forgetAbsentLocked marks the chosen peers as forgotten, and returns the names of those newly marked.
func (c *contacts) forgetAbsentLocked(isChosen func(name string) bool) (names []string) {
	for name, p := range c.absent.peers {
		if p.Status != peercache.StatusForgotten && isChosen(name) {
			c.absent.peers[name] = peercache.Peer{Name: name, Status: peercache.StatusForgotten, Since: time.Now()}
			names = append(names, name)
		}
	}
	c.roster.Invalidate()
	return names
}

func (c *contacts) remembersLocked(name string) bool {
	p, ok := c.absent.peers[name]
	return ok && p.Status != peercache.StatusForgotten
}

func (c *contacts) contactOf(r *roster.Record) peercache.Member {
	m := peercache.Member{Name: r.Name, Addr: c.dialer.Addr(r)}
	for _, addr := range r.Addrs() {
		m.Add(addr)
	}
	return m
}

// isForgotten reports whether Forget has removed the named member, in this run or before a restart.
func (c *contacts) isForgotten(name string) bool {
	c.roster.RLock()
	defer c.roster.RUnlock()
	if r := c.table.Current(name); r != nil {
		return r.Forgotten
	}
	return c.absent.peers[name].Status == peercache.StatusForgotten
}
