// Package lww implements last-writer-wins maps with byte slice values. Replicas converge regardless of the order in
// which they receive changes, and of duplicates. The three types differ in how they keep a deleted key from
// reappearing:
//   - Plain keeps a tombstone forever.
//   - Aged keeps a tombstone until every write that it supersedes has expired.
//   - Owned rejects anything older than the last complete state that it received from the writer.
//
// All three are built on store, which holds the entries and serves readers and watchers. The package starts no
// goroutines, and a replica's methods are safe for concurrent use.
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

// MaxKey is the maximum size of a key in bytes.
const MaxKey = 1024

type Config struct {
	MaxWritten int // maximum size to which local writes may grow the map
	MaxMerged  int // maximum size to which merges may grow the map

	Now    func() time.Time     // wall clock, which may jump
	Uptime func() time.Duration // monotonic clock

	// Warn logs a warning with slog-style arguments. It is called without any lock held.
	Warn func(msg string, args ...any)
}

// Replica is one copy of a map. The values that it returns are copies.
type Replica interface {
	Get(key string) (value []byte, ok bool)
	// Decoded is like Get, but returns the result of decode, which it may keep until the key changes. decode runs
	// under the replica's lock and must not retain text.
	Decoded(key string, decode func(text []byte) any) (value any, ok bool)
	Len() int
	Size() int
	Prefix(prefix string) iter.Seq2[string, []byte]
	Watch(prefix string) *Watcher

	// Set and Delete return the change to send to other replicas, or nil if there is none. A full map returns a
	// *codec.LimitError, but still allows existing keys to be deleted.
	Set(key string, value []byte) ([]byte, error)
	Delete(key string) ([]byte, error)

	// Merge applies a change, a snapshot or a diff. It applies nothing if the input is malformed. If the map is full,
	// it applies only the entries that do not grow it.
	Merge(b []byte) error

	// Snapshot returns all entries.
	Snapshot() []byte

	// Summary returns the digest of this replica that Diff takes. Equal replicas have equal summaries.
	Summary() []byte

	// Diff returns the entries that a replica with the given summary may lack, or all entries if the summary is
	// malformed.
	Diff(summary []byte) []byte

	// Slices implements share.Traits.Slices. It returns the current Diff in pieces, without copying the map.
	Slices(summary []byte, size int) (total int, next func() []byte)

	// Identify implements share.Traits.Identify.
	Identify(change []byte) (key string, rank uint64, ok bool)
}

// Needs lists the actions that a replica's Maintain method requests from its caller.
type Needs struct {
	Forgotten bool          // entries were dropped, which changed the summary
	Fetch     bool          // the caller should fetch from a peer
	Change    []byte        // a change to replicate, or nil
	Next      time.Duration // delay until the next call of Maintain
}

// maintainInterval is the longest time between two calls of Maintain.
const maintainInterval = time.Second

type entry = packed.Entry

// A stamp is a write's timestamp in Unix microseconds.
const (
	defaultStamp = 1
	maxStamp     = math.MaxInt64
)

// stamp returns the current time as a stamp. The result is always greater than defaultStamp.
func (c Config) stamp() uint64 { return uint64(max(defaultStamp+1, c.Now().UnixMicro())) }

func micros(d time.Duration) uint64 { return uint64(d.Microseconds()) }

func excess(a, b uint64) uint64 { return a - min(a, b) }

func duration(micros uint64) time.Duration {
	return time.Duration(min(micros, math.MaxInt64/1000)) * time.Microsecond
}

var errEndOfTime = errors.New("the key's last write has the maximum possible timestamp; use another key")

// stampAfter returns the stamp for a write that must supersede a write stamped last.
func stampAfter(last, now uint64) (uint64, error) {
	if last == maxStamp {
		return 0, errEndOfTime
	}
	return min(max(now, last+1), maxStamp), nil
}

// writtenAt returns the time of a write. It differs from the stamp only in an Aged map.
func writtenAt(e entry) uint64 { return e.Stamp - e.TTL }

// beats reports whether e wins over another write of the same key. The zero entry always loses.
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

func checkCapacity(size, growth, limit int) error {
	if growth > 0 && size+growth > limit {
		return &codec.LimitError{What: "map", Size: size + growth, Limit: limit}
	}
	return nil
}
