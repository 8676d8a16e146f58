package status

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/friend"
)

// Store describes the health of one kind of data that a node persists on disk.
type Store struct {
	Name string `json:"name"` // "outbox", "shared_outbox", "inbox", "maps" or "epoch"

	Disabled   string `json:"disabled,omitempty"`    // why the store is out of service
	Remedy     string `json:"remedy,omitempty"`      // what the operator should do about Disabled
	WriteError string `json:"write_error,omitempty"` // the error from the latest write

	// Damaged counts the damaged items that the node has found since it started, and Vanished counts the
	// messages lost with them. Damage that was quarantined in one of DamagedFiles is counted only until that
	// file is removed.
	Damaged  uint64 `json:"damaged,omitempty"`
	Vanished uint64 `json:"vanished,omitempty"`

	// DamagedFiles lists the absolute paths of up to four damaged files that were quarantined in the data
	// directory.
	DamagedFiles []string `json:"damaged_files,omitempty"`
}

const maxDamagedFiles = 4

// HasDamage reports whether the store has lost data to damage, or may have.
func (s Store) HasDamage() bool { return s.Damaged > 0 || s.Vanished > 0 || len(s.DamagedFiles) > 0 }

// Stores returns the health of each of this node's stores. Write failures of maps are reported only by an
// agent.
func (r *Reporter) Stores() (all []Store) {
	for _, box := range r.outboxes.all() {
		stats := box.Stats()
		if box.name == sharedStore && r.Replication() != nil {
			// A replicated outbox has no file of its own, and its write errors appear in the replication status.
			all = append(all, Store{Name: box.name, Damaged: stats.Damaged, Vanished: stats.Vanished})
			continue
		}
		s := Store{
			Name: box.name, Disabled: stats.Disabled, Remedy: stats.Remedy, WriteError: stats.WriteError,
			Damaged: stats.Damaged, Vanished: stats.Vanished, DamagedFiles: damagedFilesIn(friend.Of(box.Outbox).Dir(), ""),
		}
		if len(s.DamagedFiles) == 0 {
			s.Damaged, s.Vanished = s.Damaged-box.salvage.Damaged, s.Vanished-box.salvage.Vanished
		}
		all = append(all, s)
	}
	if box := r.parts.Inbox; box != nil {
		stats := box.Stats()
		all = append(all, Store{
			Name: "inbox", Disabled: stats.Disabled, Remedy: stats.Remedy, WriteError: stats.WriteError,
			Damaged: stats.Damaged, DamagedFiles: r.damagedFiles("inbox", ""),
		})
	}
	if r.parts.DataDir != "" {
		maps := Store{Name: "maps", DamagedFiles: r.damagedFiles("maps", "")}
		for _, m := range r.allMaps() {
			maps.WriteError = cmp.Or(maps.WriteError, m.WriteError)
		}
		all = append(all, maps, Store{Name: "epoch", DamagedFiles: r.damagedFiles(".", "epoch")})
	}
	return all
}

func (r *Reporter) damagedFiles(subdirectory, prefix string) []string {
	if r.parts.DataDir == "" {
		return nil
	}
	return damagedFilesIn(filepath.Join(r.parts.DataDir, subdirectory), prefix)
}

func damagedFilesIn(dir, prefix string) (paths []string) {
	if absolute, err := filepath.Abs(dir); err == nil {
		dir = absolute
	}
	entries, _ := os.ReadDir(dir) // a store creates its directory on demand, and reports its own errors
	for _, entry := range entries {
		if name := entry.Name(); strings.HasPrefix(name, prefix) && strings.Contains(name, ".damaged-") {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return first(maxDamagedFiles, paths)
}

func (r *Reporter) faultyStores() []Store {
	stores := slices.DeleteFunc(r.Stores(), func(s Store) bool { return s.Disabled == "" && s.WriteError == "" && !s.HasDamage() })
	for i := range stores {
		s := &stores[i]
		s.Disabled, s.WriteError, s.Remedy = excerpt(s.Disabled), excerpt(s.WriteError), fmt.Sprintf("%.1000s", s.Remedy)
	}
	return stores
}
