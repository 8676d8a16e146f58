package api

import "encoding/json"

// MaxMapKey is the length of a map's longest key, in bytes.
const MaxMapKey = 1024

type Sync string

const (
	SyncCaughtUp Sync = "caught_up" // caught up with another node
	SyncAlone    Sync = "alone"     // no other node with the map was found
	SyncBehind   Sync = "behind"    // keys may be missing or old
	SyncConflict Sync = "conflict"  // another node has a map with the same name but different options
)

// MapState is the sync state of a copy. Warning gives the reason for SyncBehind or SyncConflict.
type MapState struct {
	Sync    Sync   `json:"sync"`
	Warning string `json:"warning,omitempty"`
}

type MapInfo struct {
	Name   string `json:"name"`
	Owned  bool   `json:"owned,omitempty"`
	MaxAge string `json:"max_age,omitempty"` // a duration
	Keys   int    `json:"keys"`
	MapState

	WriteError string `json:"-"` // why the latest changes are not on disk; for status reports
}

// MapEntry is the current state of a key, or the marker that follows the initial keys of a watch.
type MapEntry struct {
	Key   string
	Value json.RawMessage // nil if the key has no value
	Error *Fault          // set instead of Value if the value cannot be sent in a frame
	Ready bool
}
