package api

import "encoding/json"

// MaxMapKey is the length of a map's longest key, in bytes.
const MaxMapKey = 1024

// Sync says how a node's copy of a map relates to those of the others.
type Sync string

// The states of a copy.
const (
	SyncCaughtUp Sync = "caught_up" // with another node
	SyncAlone    Sync = "alone"     // the node has found no other with the map
	SyncBehind   Sync = "behind"    // keys may be missing or old
	SyncConflict Sync = "conflict"  // another node holds the name with other options
)

// MapState is the state of a copy, and its reason if that is SyncBehind or SyncConflict.
type MapState struct {
	Sync    Sync   `json:"sync"`
	Warning string `json:"warning,omitempty"`
}

// MapInfo describes a map that an agent holds.
type MapInfo struct {
	Name   string `json:"name"`
	Owned  bool   `json:"owned,omitempty"`
	MaxAge string `json:"max_age,omitempty"` // a duration
	Keys   int    `json:"keys"`
	MapState

	WriteError string `json:"-"` // why the latest changes are not on disk; for status reports
}

// MapEntry is the present state of a key, or the mark after the first pass of a watch.
type MapEntry struct {
	Key   string
	Value json.RawMessage // nil if the key has none
	Error *Fault          // in place of a value that no frame can carry
	Ready bool            // it is the mark
}
