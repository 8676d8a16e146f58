package peercache

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// RosterFile is the name of the file that holds a member's whole member list as JSON. It is ignored if
// [File] is missing, so deleting [File] resets a node.
const RosterFile = "roster"

const (
	maxRosterBytes = 64 << 20 // size of RosterFile; see SaveRoster for what happens to a larger roster
	maxPeerAddrs   = 4
)

type Status string

const (
	StatusAlive     Status = "alive" // alive when last seen
	StatusFailed    Status = "failed"
	StatusLeft      Status = "left"
	StatusForgotten Status = "forgotten" // removed by an operator
	StatusUnknown   Status = "unknown"   // only its addresses are known
)

type Peer struct {
	Name   string           `json:"name"`
	Addrs  []netip.AddrPort `json:"addrs,omitempty"` // none for a leaf
	Status Status           `json:"status"`
	Since  time.Time        `json:"since,omitzero"`  // time of the last status change; zero if alive
	Epoch  uint64           `json:"epoch,omitempty"` // set for an alive or failed instance

	// Record is the gossiped record of an alive or failed node, so that it can be listed again with its tags and
	// groups.
	Record      []byte         `json:"record,omitempty"`
	RecordAddr  netip.AddrPort `json:"record_addr,omitzero"`  // needed because an unsigned record has no address
	Certificate []byte         `json:"certificate,omitempty"` // set if the record has only the fingerprint

	// Subscriptions is a wire.Declaration with a leaf's patterns. It is saved because an offline leaf cannot declare
	// them again.
	Subscriptions []byte `json:"subscriptions,omitempty"`
}

type Roster struct {
	Cluster string         `json:"cluster"`
	Self    netip.AddrPort `json:"self,omitzero"` // this node's address, unless it was a leaf; another member may have it after a restart
	Peers   []Peer         `json:"peers,omitempty"`
}

// LoadRoster returns the roster stored in dir. A roster is only a hint, so a missing or damaged one is treated as
// empty.
func (m *Cache) LoadRoster(dir string) Roster {
	if _, err := os.Stat(filepath.Join(dir, File)); dir == "" || err != nil {
		return Roster{}
	}
	text, _ := fsutil.ReadRegular(filepath.Join(dir, RosterFile), m.rosterLimit)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.roster = text
	return parseRoster(text, m.cluster)
}

func parseRoster(text []byte, cluster string) (r Roster) {
	if json.Unmarshal(bytes.TrimPrefix(text, []byte("\ufeff")), &r) != nil || r.Cluster != cluster {
		return Roster{}
	}
	isInvalid := func(addr netip.AddrPort) bool { return addr.Port() == 0 || seeds.CheckHost(addr.Addr()) != nil }
	if isInvalid(r.Self) {
		r.Self = netip.AddrPort{}
	}
	r.Peers = slices.DeleteFunc(r.Peers, func(p Peer) bool {
		return codec.ValidName(p.Name) != nil || len(p.Addrs) > maxPeerAddrs || slices.ContainsFunc(p.Addrs, isInvalid)
	})
	return r
}

// SaveRoster writes the roster to dir if it has changed. It creates no file for a node without peers. If the roster
// would be too large to load, SaveRoster omits the subscriptions and sets isTruncated.
func (m *Cache) SaveRoster(dir string, self netip.AddrPort, peers []Peer) (isTruncated bool, _ error) {
	slices.SortFunc(peers, func(a, b Peer) int { return strings.Compare(a.Name, b.Name) })
	text, err := json.Marshal(Roster{Cluster: m.cluster, Self: self, Peers: peers})
	isTruncated = len(text) > m.rosterLimit
	if isTruncated {
		for i := range peers {
			peers[i].Subscriptions = nil
		}
		text, err = json.Marshal(Roster{Cluster: m.cluster, Self: self, Peers: peers})
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case len(text) > m.rosterLimit:
		return false, fmt.Errorf("the list of %d nodes exceeds %d MiB", len(peers), m.rosterLimit>>20)
	case err != nil, bytes.Equal(text, m.roster), len(peers) == 0 && m.roster == nil:
		return isTruncated, err
	}
	if _, err := os.Stat(filepath.Join(dir, File)); err != nil {
		// LoadRoster requires File, which a member has not written yet if all its peers are leaves.
		if err := m.writeLocked(dir); err != nil {
			return false, err
		}
	}
	if err := fsutil.WriteFileForOwner(filepath.Join(dir, RosterFile), 0o644, text); err != nil {
		return false, err
	}
	m.roster = text
	return isTruncated, nil
}
