// Package peercache stores what a node knows about its cluster across restarts.
//
// Every node stores a few members as contacts. It asks them for revocations, and joins through them if its seeds are
// gone. A member also stores its whole member list, the [Roster].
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

// File is the name of the contacts file. It has a line "cluster NAME", and a line "member NAME ADDRESS" for each
// contact. Lines "also NAME ADDRESS" may follow a member's line.
const File = "members"

const (
	maxContacts  = 8 // members stored in File, which a restarted node dials in addition to its seeds
	maxIssuers   = 3
	maxFileBytes = 64 << 10
)

// Member is a contact: a member that this node was able to dial.
type Member struct {
	Name string
	Addr netip.AddrPort // the address that was dialed

	also [3]netip.AddrPort // other addresses, in case this node restarts in another network; unused slots are zero
}

func (m *Member) Add(addr netip.AddrPort) {
	if free := slices.Index(m.also[:], netip.AddrPort{}); free >= 0 && !slices.Contains(m.Addrs(), addr) {
		m.also[free] = addr
	}
}

func (m Member) Addrs() []netip.AddrPort {
	further := slices.DeleteFunc(m.also[:], func(addr netip.AddrPort) bool { return !addr.IsValid() })
	return append([]netip.AddrPort{m.Addr}, further...)
}

// Rank is a member's priority as a contact. Lower values are preferred.
type Rank int

const (
	Issuer Rank = iota // first, because only an issuer can help once all certificates have expired
	Alive
	Departed
	Revoked // never stored
)

type Listed struct {
	Member
	Rank  Rank
	Alive bool
}

// Cache is safe for concurrent use.
type Cache struct {
	self, cluster string
	rosterLimit   int  // in bytes
	isNew         bool // Load found no file

	mu      sync.Mutex
	members []Member // replaced, never modified in place
	roster  []byte   // the content of RosterFile
}

// Load returns a Cache with the contacts stored in dir, which may be "". Contacts are only hints, so an unreadable
// file is treated as missing.
func Load(self, cluster, dir string) *Cache {
	m := &Cache{self: self, cluster: cluster, rosterLimit: maxRosterBytes, isNew: true}
	if dir != "" {
		text, _ := fsutil.ReadRegular(filepath.Join(dir, File), maxFileBytes)
		m.members, m.isNew = parse(string(text), cluster), len(text) == 0
	}
	return m
}

// IsNew reports whether no earlier run of the node has saved any members, even ones that were forgotten later.
func (m *Cache) IsNew() bool { return m.isNew }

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

// Members returns the contacts. The caller must not modify the slice.
func (m *Cache) Members() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.members
}

// Update chooses contacts from listed, and writes them to dir if they have changed. While fewer than two listed members
// are alive, it also keeps the previous contacts. A node that is partitioned, or that reaches only an attacker,
// therefore does not forget the cluster.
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

// writeLocked requires m.mu.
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
	// Each node sorts the candidates differently, so that no member is everyone's contact.
	order := make(map[string]string, len(listed))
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
