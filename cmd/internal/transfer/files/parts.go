package files

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const (
	partRetention     = 7 * 24 * time.Hour // measured from the last write
	fullDiskRetention = time.Hour          // replaces partRetention after a write has failed
	minPartSize       = 64 << 10           // smaller files are not kept, so that they cannot exhaust the inodes
	sweepInterval     = time.Hour
)

type writer struct {
	cancel context.CancelCauseFunc
	done   chan struct{}
}

var isPart = regexp.MustCompile(`^\..+\.[0-9a-f]{16}\.part$`).MatchString

// partID distinguishes the transfers of different senders and versions of a file name.
func partID(node string, file Header) string {
	h := sha256.New()
	fmt.Fprintf(h, "%q %q ", node, file.Name)
	_ = binary.Write(h, binary.BigEndian, []int64{file.Size, file.Modified.UnixNano()})
	return hex.EncodeToString(h.Sum(nil)[:8])
}

var errSuperseded = errors.New("a newer transfer of the same file has taken over")

// claim makes the caller the only writer of a partial file. If the sender retried before its earlier stream timed
// out, claim cancels that stream and waits for it to finish.
func (r *Receiver) claim(ctx context.Context, cancel context.CancelCauseFunc, part string) (release func(), err error) {
	w := &writer{cancel: cancel, done: make(chan struct{})}
	for {
		r.mu.Lock()
		old := r.busy[part]
		if old == nil {
			r.busy[part] = w
			r.mu.Unlock()
			return func() {
				r.mu.Lock()
				defer r.mu.Unlock()
				delete(r.busy, part)
				close(w.done)
			}, nil
		}
		r.mu.Unlock()
		old.cancel(errSuperseded)
		select {
		case <-old.done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (r *Receiver) discard(w fsutil.File, part string, err error) {
	info, statErr := w.Stat() // use Stat, because the write offset can be less than the size
	_ = w.Close()
	writeFailed := errors.As(err, new(*os.PathError))
	if writeFailed || statErr == nil && info.Size() < minPartSize || errors.Is(err, errChecksum) {
		_ = r.disk.Remove(part)
	}
	if writeFailed {
		r.sweepNow(fullDiskRetention) // the disk may be full, so free space for the next attempt
	}
}

func (r *Receiver) sweep() {
	r.mu.Lock()
	due := time.Since(r.swept) > sweepInterval
	r.mu.Unlock()
	if due {
		r.sweepNow(partRetention)
	}
}

func (r *Receiver) sweepNow(age time.Duration) {
	r.mu.Lock()
	r.swept = time.Now()
	r.mu.Unlock()
	dir, err := os.Open(r.dir)
	if err != nil {
		return // the next transfer will report the error
	}
	defer dir.Close()
	removed, bytes := 0, int64(0)
	for err == nil {
		var names []string
		names, err = dir.Readdirnames(1024)
		for _, name := range names {
			if !isPart(name) {
				continue
			}
			if size, ok := r.removeOld(filepath.Join(r.dir, name), age); ok {
				removed++
				bytes += size
			}
		}
	}
	if removed > 0 {
		r.log.Info("removed abandoned partial files", "parts", removed, "bytes", bytes, "untouched_for", age)
	}
}

func (r *Receiver) removeOld(part string, age time.Duration) (size int64, removed bool) {
	r.mu.Lock() // prevents a concurrent claim
	defer r.mu.Unlock()
	info, err := os.Lstat(part)
	if err != nil || r.busy[part] != nil || !info.Mode().IsRegular() || time.Since(info.ModTime()) < age {
		return 0, false
	}
	return info.Size(), r.disk.Remove(part) == nil
}
