// Package peercache stores what a node knows about its cluster across restarts.
//
// Every node stores a few contacts, which it joins if its seeds are gone and asks for revocations. A member also stores
// its whole member list, the [Roster].
package peercache

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// File has a line "cluster NAME", and a line "member NAME ADDRESS" for each. Lines "also NAME ADDRESS" may follow
// that one, and earlier releases skip them.
const File = "members"

const (
	maxContacts  = 8
	maxIssuers   = 3
	maxFileBytes = 64 << 10
)

// Member is one that could be dialed.
type Member struct {
	Name string
	Addr netip.AddrPort // where it was dialed

	also [3]netip.AddrPort // for a node that starts in another network; the valid ones first
}

// Add adds a further address, if it is new and there is room.
func (m *Member) Add(addr netip.AddrPort) {
	if free := slices.Index(m.also[:], netip.AddrPort{}); free >= 0 && !slices.Contains(m.Addrs(), addr) {
		m.also[free] = addr
	}
}

// Addrs returns Addr and the further addresses.
func (m Member) Addrs() []netip.AddrPort {
	further := slices.DeleteFunc(m.also[:], func(addr netip.AddrPort) bool { return !addr.IsValid() })
	return append([]netip.AddrPort{m.Addr}, further...)
}

// Rank says how much a member is worth remembering.
type Rank int

const (
	Issuer Rank = iota // when all certificates have expired, only an issuer is of use
	Alive
	Departed
	Revoked // not at all
)

// Listed is an entry of the member list.
type Listed struct {
	Member
	Rank  Rank
	Alive bool
}

// Cache is safe for concurrent use.
type Cache struct {
	self, cluster string
	rosterLimit   int // in bytes

	mu      sync.Mutex
	members []Member // never changed
	roster  []byte   // the content of RosterFile
}

// Load reads the file of dir, unless that is empty. Members are only hints, so a file that cannot be read is like none.
func Load(self, cluster, dir string) *Cache {
	m := &Cache{self: self, cluster: cluster, rosterLimit: maxRosterBytes}
	if dir != "" {
		text, _ := fsutil.ReadRegular(filepath.Join(dir, File), maxFileBytes)
		m.members = parse(string(text), cluster)
	}
	return m
}

func parse(text, cluster string) (members []Member) {
	for line := range strings.Lines(text) {
		switch words := strings.Fields(line); {
		case len(words) > 0 && words[0] == "cluster" && strings.Join(words[1:], " ") != cluster:
			// The directory was last used in another cluster.
			return nil
		case len(words) == 3 && words[0] == "member" && len(members) < maxContacts:
			addr, err := netip.ParseAddrPort(words[2])
			if err == nil && codec.ValidName(words[1]) == nil && seeds.CheckHost(addr.Addr()) == nil {
				members = append(members, Member{Name: words[1], Addr: addr})
			}
		case len(words) == 3 && words[0] == "also" && len(members) > 0:
			last := &members[len(members)-1]
			addr, err := netip.ParseAddrPort(words[2])
			if err == nil && words[1] == last.Name && seeds.CheckHost(addr.Addr()) == nil {
				last.Add(addr)
			}
		}
	}
	return members
}

// Members returns a slice that must not be modified.
func (m *Cache) Members() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.members
}

// Update chooses among the other members, and writes a new choice to dir. The earlier choice counts until two members
// are alive: a node that is cut off, or that reaches only a thief, must not forget the others.
func (m *Cache) Update(dir string, listed []Listed) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	chosen := m.chooseLocked(listed)
	if slices.Equal(chosen, m.members) {
		return nil
	}
	m.members = chosen
	return m.writeLocked(dir)
}

// Forget removes the members whose names match, and writes the change to dir.
func (m *Cache) Forget(dir string, matches func(name string) bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	kept := slices.DeleteFunc(slices.Clone(m.members), func(member Member) bool { return matches(member.Name) })
	if len(kept) == len(m.members) {
		return nil
	}
	m.members = kept
	return m.writeLocked(dir)
}

// writeLocked writes File. m.mu is held.
func (m *Cache) writeLocked(dir string) error {
	text := fmt.Appendf(nil, "# Parley joins these if no seed answers. Delete this file to move the node to another cluster.\ncluster %s\n", m.cluster)
	for _, member := range m.members {
		text = fmt.Appendf(text, "member %s %v\n", member.Name, member.Addr)
		for _, addr := range member.Addrs()[1:] {
			text = fmt.Appendf(text, "also %s %v\n", member.Name, addr)
		}
	}
	return fsutil.WriteFileForOwner(filepath.Join(dir, File), 0o644, text)
}

func (m *Cache) chooseLocked(listed []Listed) (chosen []Member) {
	order := make(map[string]string, len(listed)) // each node has its own, so that no member is asked by all
	alive := 0
	for _, l := range listed {
		sum := sha256.Sum256([]byte(m.self + " " + l.Name))
		order[l.Name] = string(sum[:])
		if l.Alive {
			alive++
		}
	}
	slices.SortFunc(listed, func(a, b Listed) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), cmp.Compare(order[a.Name], order[b.Name]))
	})
	var spare []Member
	for _, l := range listed {
		if l.Rank == Issuer && len(chosen) == maxIssuers {
			spare = append(spare, l.Member)
		} else if l.Rank != Revoked {
			chosen = append(chosen, l.Member)
		}
	}
	chosen = append(chosen, spare...)
	for _, earlier := range m.members {
		if _, isListed := order[earlier.Name]; !isListed && alive < 2 {
			chosen = append(chosen, earlier)
		}
	}
	chosen = slices.Clone(chosen[:min(len(chosen), maxContacts)])
	slices.SortFunc(chosen, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return chosen
}
