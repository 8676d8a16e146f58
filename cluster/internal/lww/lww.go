// Package lww has maps of bytes in which the last write of each key wins. Their replicas become equal, in whatever
// order they get the same changes, and however often. They differ in how they keep a deleted key from returning:
//
//	Plain  keeps a tombstone for good
//	Aged   keeps a tombstone until all that it beats has expired
//	Owned  rejects all that is older than the last state of its writer that it has had in full
//
// All three build on store, which has the entries, the readers and the watchers. The package has no goroutine, and
// the methods of a replica are safe for concurrent use.
package lww

import (
	"bytes"
	"errors"
	"iter"
	"math"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/packed"
	"github.com/parley-mesh/parley/codec"
)

// MaxKey limits a key, in bytes.
const MaxKey = 1024

// Config has the limits and the surroundings of a replica.
type Config struct {
	MaxWritten int // size up to which writes may make the map grow
	MaxMerged  int // size up to which merges may

	Now    func() time.Time     // the time of day, which may step
	Uptime func() time.Duration // a clock that does not

	// Warn logs a line, as slog does. It is called without a lock.
	Warn func(msg string, args ...any)
}

// Replica is one copy of a map. The values that it returns are copies.
type Replica interface {
	Get(key string) (value []byte, ok bool)
	Len() int
	Size() int
	Prefix(prefix string) iter.Seq2[string, []byte]
	Watch(prefix string) *Watcher

	// Set and Delete return the change for other replicas, or nil if there is none. A full map fails with a
	// *codec.LimitError, but lets its keys be deleted.
	Set(key string, value []byte) ([]byte, error)
	Delete(key string) ([]byte, error)

	// Merge applies a change, a snapshot or a difference. If that is malformed, it applies nothing. If the map is
	// full, it applies what does not make it grow.
	Merge(b []byte) error

	// Snapshot returns all entries.
	Snapshot() []byte

	// Summary returns what Diff needs to know of this replica. Equal replicas have equal summaries.
	Summary() []byte

	// Diff returns the entries that the replica with that summary may lack. For a malformed summary these are all.
	Diff(summary []byte) []byte

	// Slices is share.Traits.Slices: Diff as it is now, without a copy of the map.
	Slices(summary []byte, size int) (total int, next func() []byte)

	// Identify is share.Traits.Identify.
	Identify(change []byte) (key string, rank uint64, ok bool)
}

// Needs is what a replica that forgets asks of the caller of its Tend.
type Needs struct {
	Forgotten bool          // the summary has changed
	Fetch     bool          // fetch from a peer
	Change    []byte        // spread this, unless it is nil
	Next      time.Duration // call Tend again after this time
}

// maintainInterval is the longest time between two calls of Tend.
const maintainInterval = time.Second

type entry = packed.Entry

// Stamps are Unix microseconds.
const (
	defaultStamp = 1
	maxStamp     = math.MaxInt64
)

// stamp returns the time of day, which is above a default's whatever the clock says.
func (c Config) stamp() uint64 { return uint64(max(defaultStamp+1, c.Now().UnixMicro())) }

func micros(d time.Duration) uint64 { return uint64(d.Microseconds()) }

// excess returns by how much a exceeds b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }

// duration converts a difference of stamps, up to the longest Duration.
func duration(micros uint64) time.Duration {
	return time.Duration(min(micros, math.MaxInt64/1000)) * time.Microsecond
}

var errEndOfTime = errors.New("the key's last write has the maximum possible timestamp; use another key")

// stampAfter returns the stamp of a write that must beat one with the stamp last.
func stampAfter(last, now uint64) (uint64, error) {
	if last == maxStamp {
		return 0, errEndOfTime
	}
	return min(max(now, last+1), maxStamp), nil
}

// writtenAt returns the time of a write. Only in an Aged does that differ from its stamp.
func writtenAt(e entry) uint64 { return e.Stamp - e.TTL }

// beats reports whether e wins over another write of the same key. The zero entry loses to all.
func beats(e, other entry) bool {
	switch {
	case e.Stamp != other.Stamp:
		return e.Stamp > other.Stamp
	case e.TTL != other.TTL:
		return writtenAt(e) > writtenAt(other)
	case e.Deleted != other.Deleted:
		return e.Deleted
	}
	return bytes.Compare(e.Value, other.Value) > 0
}

func checkKey(key []byte) error {
	if len(key) > MaxKey {
		return &codec.LimitError{What: "key", Size: len(key), Limit: MaxKey}
	}
	return nil
}

// checkCapacity fails if a map of that size may not grow by so much.
func checkCapacity(size, growth, limit int) error {
	if growth > 0 && size+growth > limit {
		return &codec.LimitError{What: "map", Size: size + growth, Limit: limit}
	}
	return nil
}
