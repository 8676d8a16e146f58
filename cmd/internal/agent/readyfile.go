package agent

import (
	"fmt"
	"os"
	"sync"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const maxReadyFile = 4 * fsutil.KiB

// readyFile is the file of --ready-file. It contains the node's name, address and process ID, one per line.
type readyFile struct {
	path string // empty if not configured

	mu      sync.Mutex
	written bool
	content string
	removed bool
}

// write creates the file atomically. It does nothing after remove. If the disk is full, it creates an empty file,
// which needs no data block and still signals readiness.
func (r *readyFile) write(a *Agent) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.path == "" || r.removed {
		return nil
	}
	r.content = fmt.Sprintf("name=%s\naddr=%s\npid=%d\n", a.Cluster.Name(), a.Cluster.Addr(), os.Getpid())
	err := fsutil.WriteFile(r.path, 0o644, []byte(r.content))
	if fsutil.IsFull(err) {
		a.log.Warn("the disk is full, so the ready file is empty", "file", r.path)
		r.content = ""
		err = fsutil.WriteFile(r.path, 0o644, nil)
	}
	r.written = err == nil
	return err
}

// remove removes the file for good.
func (r *readyFile) remove() {
	r.mu.Lock()
	r.removed = true
	r.mu.Unlock()
	r.withdraw()
}

// withdraw removes the file until the next write, unless another agent has replaced it.
func (r *readyFile) withdraw() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.written {
		return
	}
	r.written = false
	if now, err := fsutil.ReadRegular(r.path, maxReadyFile); err == nil && string(now) == r.content {
		_ = os.Remove(r.path) // the next agent removes a stale file or reports the error
	}
}
