package raftstore

import (
	"slices"
	"sort"

	"github.com/hashicorp/raft"
)

// MaxTrailingBytes limits how much of the log is kept from before a snapshot. These entries let a follower that is
// slightly behind catch up without the snapshot. Fewer are kept for a small snapshot, which is cheap to send.
const MaxTrailingBytes = 4 << 20

// entries is a log with consecutive indexes.
type entries []*raft.Log

// cost returns the approximate size of an entry in memory, which exceeds its size on disk.
func cost(e *raft.Log) int64 { return int64(len(e.Data)) + 128 }

func (l entries) cost() (sum int64) {
	for _, e := range l {
		sum += cost(e)
	}
	return sum
}

func (l entries) continuesAt(index uint64) bool { return len(l) == 0 || index == l.lastIndex()+1 }

func (l entries) lastIndex() uint64 {
	if len(l) == 0 {
		return 0
	}
	return l[len(l)-1].Index
}

func (l entries) before(index uint64) entries {
	return l[:sort.Search(len(l), func(i int) bool { return l[i].Index >= index })]
}

func (l entries) after(index uint64) entries { return l[len(l.before(index+1)):] }

func (l entries) at(index uint64) *raft.Log {
	if len(l) == 0 || index < l[0].Index || index > l.lastIndex() {
		return nil
	}
	return l[index-l[0].Index]
}

// contains reports whether the log has the last entry of a snapshot.
func (l entries) contains(snapshot *raft.SnapshotMeta) bool {
	e := l.at(snapshot.Index)
	return e != nil && e.Term == snapshot.Term
}

// compact returns what remains of the log once a snapshot is stored.
//
// A log that does not contain the snapshot's last entry is obsolete (section 7 of the Raft paper). It is replaced by a
// placeholder for that entry, whose term Raft still looks up on a follower. The placeholder is never replicated,
// because a leader never sends the first entry of its log.
func (l entries) compact(snapshot *raft.SnapshotMeta) entries {
	if !l.contains(snapshot) {
		return entries{{Index: snapshot.Index, Term: snapshot.Term, Type: raft.LogNoop}}
	}
	first := len(l.before(snapshot.Index))
	limit := max(snapshot.Size, growthStep/2)
	for kept := int64(0); first > 0 && kept < MaxTrailingBytes && kept+cost(l[first])+cost(l[first-1]) <= limit; first-- {
		kept += cost(l[first])
	}
	return slices.Clone(l[first:])
}
