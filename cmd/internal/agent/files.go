package agent

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/durable"
	"github.com/parley-mesh/parley/unicast"
)

// files receives files into one directory. A transfer writes to ".NAME.ID.part" and renames
// that once the checksum matches. The part survives a broken stream or a crash, so the sender
// can resume. sweep removes abandoned parts.
type files struct {
	dir string
	log *slog.Logger

	mu       sync.Mutex
	busy     map[string]*receipt // by the part that is being written
	swept    time.Time
	finished []finished // oldest first
}

const (
	partAge   = 7 * 24 * time.Hour // for which a part that nobody goes on with is kept,
	partSpare = time.Hour          // and for which at least when the disk is full
	partLeast = 64 << 10           // bytes that are worth keeping: a disk has more places for files than for so many of this size
	sweepWait = time.Hour          // between two sweeps
)

// finished is a transfer whose last answer may have been lost.
type finished struct {
	part string
	file os.FileInfo
}

const maxFinished = 1024

var isPart = regexp.MustCompile(`^\..+\.[0-9a-f]{16}\.part$`).MatchString

// receipt is a file that is being received.
type receipt struct {
	cancel context.CancelCauseFunc
	done   chan struct{}
}

var errAnew = errors.New("a newer transfer of the same file has taken over")

var errChecksum = errors.New("the checksum is wrong, so it was dropped; send it again")

func newFiles(dir string, log *slog.Logger) (*files, error) {
	info, err := os.Stat(dir)
	if err == nil && !info.IsDir() {
		err = errors.New("it is not a directory")
	}
	if err == nil {
		dir, err = filepath.Abs(dir) // senders are told where their files are
	}
	if err != nil {
		return nil, fmt.Errorf("the directory for files, %s: %w; --files needs a directory that exists", dir, err)
	}
	f := &files{dir: dir, log: log, busy: make(map[string]*receipt)}
	f.sweepNow(partAge)
	return f, nil
}

// sweep removes what was begun and never went on, if it is time to look for that again.
func (f *files) sweep() {
	f.mu.Lock()
	due := time.Since(f.swept) > sweepWait
	f.mu.Unlock()
	if due {
		f.sweepNow(partAge)
	}
}

// sweepNow removes the parts that nobody has written to for so long.
func (f *files) sweepNow(age time.Duration) {
	f.mu.Lock()
	f.swept = time.Now()
	f.mu.Unlock()
	dir, err := os.Open(f.dir)
	if err != nil {
		return // whoever sends a file is told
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
			if size, ok := f.removeOld(filepath.Join(f.dir, name), age); ok {
				removed++
				bytes += size
			}
		}
	}
	if removed > 0 {
		f.log.Info("removed abandoned partial files", "parts", removed, "bytes", bytes, "untouched_for", age)
	}
}

// removeOld removes a part, unless it is being written or was within age.
func (f *files) removeOld(part string, age time.Duration) (size int64, removed bool) {
	f.mu.Lock() // nobody claims it meanwhile
	defer f.mu.Unlock()
	info, err := os.Lstat(part)
	if err != nil || f.busy[part] != nil || !info.Mode().IsRegular() || time.Since(info.ModTime()) < age {
		return 0, false
	}
	return info.Size(), os.Remove(part) == nil
}

// HandleStream receives one file.
func (f *files) HandleStream(ctx context.Context, s *unicast.Stream) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return f.serve(ctx, cancel, s.Node(), bufio.NewReaderSize(s.Reader(ctx), 128<<10), s.Writer(ctx))
}

// serve is the receiver's side of the protocol described at api.File. cancel ends ctx, in and out.
func (f *files) serve(ctx context.Context, cancel context.CancelCauseFunc, peer string, in *bufio.Reader, out io.Writer) error {
	var file api.File
	if err := api.ReadLine(in, &file); err != nil {
		return fmt.Errorf("the stream does not begin with a file header: %w", err)
	}
	if err := file.Check(); err != nil {
		return err
	}
	f.sweep()
	path := filepath.Join(f.dir, file.Name)
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is there and is not a file", file.Name)
	}
	part := filepath.Join(f.dir, "."+file.Name+"."+partID(peer, file)+".part")
	release, err := f.claim(ctx, cancel, part)
	if err != nil {
		return err
	}
	defer release()
	sum, err := f.confirmExisting(ctx, in, out, file, part, path)
	if err == nil && sum == "" {
		if sum, err = f.receive(ctx, in, out, file, part); err == nil {
			err = os.Rename(part, path)
		}
	}
	if err != nil {
		if context.Cause(ctx) == errAnew {
			err = errAnew
		}
		f.log.Warn("file not received", "peer", peer, "file", file.Name, "err", err)
		return plainPath(err)
	}
	_ = durable.SyncDir(f.dir) // with it the rename is on disk; not every system can do that
	f.remember(part, path)
	f.log.Info("file received", "peer", peer, "file", file.Name, "bytes", file.Size, "sha256", sum)
	return api.WriteLine(out, api.FileDone{Path: path, SHA256: sum})
}

// receivedMode is the sender's mode, but never setuid, setgid, sticky or writable by all.
func receivedMode(file api.File) os.FileMode { return cmp.Or(file.Mode&0o775, 0o600) }

// confirmExisting completes the transfer without its bytes if path already has them, as
// when only the last answer of an earlier attempt was lost. Otherwise checksum is empty.
// Only a file that came from the same transfer is compared, so that a sender cannot test
// guesses about other files.
func (f *files) confirmExisting(ctx context.Context, in io.Reader, out io.Writer, file api.File, part, path string) (checksum string, err error) {
	if !file.CanCompare {
		return "", nil
	}
	existing, err := os.Open(path)
	if err != nil {
		return "", nil
	}
	defer existing.Close()
	if info, err := existing.Stat(); err != nil || !f.cameFrom(part, info) {
		return "", nil
	}
	if err := api.WriteLine(out, api.FileOffset{Compare: true}); err != nil {
		return "", err
	}
	sum := sha256.New()
	_, unreadable := io.Copy(sum, api.Until(ctx, existing))
	switch err := readChecksum(in, sum); {
	case err != nil && err != errChecksum:
		return "", err
	case err != nil, unreadable != nil, existing.Chmod(receivedMode(file)) != nil, os.Chtimes(path, time.Time{}, time.Now()) != nil:
		return "", nil
	}
	if err := api.WriteLine(out, api.FileOffset{Offset: file.Size}); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)), readChecksum(in, sum)
}

// remember notes that part became the file at path.
func (f *files) remember(part, path string) {
	if info, err := os.Lstat(path); err == nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.finished = append(f.finished[max(0, len(f.finished)+1-maxFinished):], finished{part, info})
	}
}

// cameFrom reports whether file was made from part and has not been modified since.
func (f *files) cameFrom(part string, file os.FileInfo) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.finished, func(t finished) bool {
		return t.part == part && os.SameFile(t.file, file) && t.file.ModTime().Equal(file.ModTime())
	})
}

// readChecksum reads the sender's SHA-256 and returns errChecksum if it differs from sum.
func readChecksum(in io.Reader, sum hash.Hash) error {
	var want [sha256.Size]byte
	if _, err := io.ReadFull(in, want[:]); err != nil {
		return unexpected(err)
	}
	if [sha256.Size]byte(sum.Sum(nil)) != want {
		return errChecksum
	}
	return nil
}

// receive brings the part to its end, and returns its checksum. The part is on disk then.
func (f *files) receive(ctx context.Context, in io.Reader, out io.Writer, file api.File, part string) (checksum string, err error) {
	_ = os.Chmod(part, 0o600) // an attempt that ended just before its rename may have left it read-only
	w, err := os.OpenFile(part, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return "", err
	}
	defer func() {
		if err != nil {
			f.discard(w, part, err)
		}
	}()
	sum := sha256.New()
	offset, err := resume(ctx, w, sum, file.Size)
	if err != nil {
		return "", err
	}
	if err := api.WriteLine(out, api.FileOffset{Offset: offset}); err != nil {
		return "", err
	}
	if _, err := io.CopyN(io.MultiWriter(w, sum), in, file.Size-offset); err != nil {
		return "", unexpected(err)
	}
	if err := readChecksum(in, sum); err != nil {
		return "", err
	}
	if err := w.Chmod(receivedMode(file)); err != nil { // not every file system has modes
		f.log.Warn("could not set the mode of a received file", "file", file.Name, "err", err)
	}
	if err := errors.Join(w.Sync(), w.Close()); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)), nil
}

// discard closes a part that has not come to its end because of err, and removes it when it
// is wrong, when it could not be written, or when it is not worth a file.
func (f *files) discard(w *os.File, part string, err error) {
	info, unknown := w.Stat() // not how far it was read
	_ = w.Close()
	unwritten := errors.As(err, new(*os.PathError))
	if unwritten || unknown == nil && info.Size() < partLeast || errors.Is(err, errChecksum) {
		_ = os.Remove(part)
	}
	if unwritten {
		f.sweepNow(partSpare) // the disk is full, say: there is more room for the next attempt
	}
}

// resume reads what is there into sum, and leaves w at its end.
func resume(ctx context.Context, w *os.File, sum hash.Hash, size int64) (offset int64, err error) {
	info, err := w.Stat()
	if err != nil {
		return 0, err
	}
	if info.Size() > size {
		return 0, w.Truncate(0)
	}
	return io.Copy(sum, api.Until(ctx, w)) // which may take minutes
}

func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// partID tells what was begun earlier from anything else of the same name.
func partID(node string, file api.File) string {
	h := sha256.New()
	fmt.Fprintf(h, "%q %q ", node, file.Name)
	_ = binary.Write(h, binary.BigEndian, []int64{file.Size, file.Modified.UnixNano()})
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// claim gives the part to one stream, the latest: the sender has begun anew, and an
// older one has not heard of it yet. That one's cancel is called.
func (f *files) claim(ctx context.Context, cancel context.CancelCauseFunc, part string) (release func(), err error) {
	r := &receipt{cancel: cancel, done: make(chan struct{})}
	for {
		f.mu.Lock()
		old := f.busy[part]
		if old == nil {
			f.busy[part] = r
			f.mu.Unlock()
			return func() {
				f.mu.Lock()
				defer f.mu.Unlock()
				delete(f.busy, part)
				close(r.done)
			}, nil
		}
		f.mu.Unlock()
		old.cancel(errAnew)
		select {
		case <-old.done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// plainPath takes this machine's paths out of an error that the sender will read.
func plainPath(err error) error {
	if p, ok := errors.AsType[*os.PathError](err); ok {
		return fmt.Errorf("%s there: %w", p.Op, p.Err)
	}
	if l, ok := errors.AsType[*os.LinkError](err); ok {
		return fmt.Errorf("%s there: %w", l.Op, l.Err)
	}
	return err
}
