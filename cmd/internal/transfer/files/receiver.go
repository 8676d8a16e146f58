package files

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/unicast"
)

// Receiver receives files into one directory. A transfer writes to a partial file, ".NAME.ID.part",
// and renames that once the checksum matches. The partial file survives a broken stream or a crash,
// so the sender can resume.
type Receiver struct {
	disk fsutil.Disk
	dir  string
	log  *slog.Logger

	mu       sync.Mutex
	busy     map[string]*writer // by the path of the partial file
	swept    time.Time
	finished []finished // oldest first
}

// finished records a completed transfer, in case the sender did not receive Done.
type finished struct {
	part string
	file os.FileInfo
}

const maxFinished = 1024

var errChecksum = errors.New("checksum mismatch, so the file was discarded; send it again")

// NewReceiver returns a Receiver for dir, which must exist. It removes expired partial files.
func NewReceiver(dir string, log *slog.Logger) (*Receiver, error) {
	info, err := os.Stat(dir)
	if err == nil && !info.IsDir() {
		err = errors.New("it is not a directory")
	}
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		return nil, fmt.Errorf("the --files directory %s: %w", dir, err)
	}
	r := &Receiver{disk: fsutil.OS{}, dir: dir, log: log, busy: make(map[string]*writer)}
	r.sweepNow(partRetention)
	return r, nil
}

func (r *Receiver) HandleStream(ctx context.Context, s *unicast.Stream) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return r.serve(ctx, cancel, s.Node(), bufio.NewReader(s.Reader(ctx)), s.Writer(ctx))
}

// serve runs the receiver's side of the protocol. cancel cancels ctx, which also interrupts in and out.
func (r *Receiver) serve(ctx context.Context, cancel context.CancelCauseFunc, peer string, in *bufio.Reader, out io.Writer) error {
	var file Header
	if err := ReadLine(in, &file); err != nil {
		return fmt.Errorf("the stream does not begin with a file header: %w", err)
	}
	if err := file.Check(); err != nil {
		return err
	}
	r.sweep()
	path := filepath.Join(r.dir, file.Name)
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s already exists and is not a regular file", file.Name)
	}
	part := filepath.Join(r.dir, "."+file.Name+"."+partID(peer, file)+".part")
	release, err := r.claim(ctx, cancel, part)
	if err != nil {
		return err
	}
	defer release()
	sum, err := r.confirmExisting(ctx, in, out, file, part, path)
	if err == nil && sum == "" {
		sum, err = r.receive(ctx, in, out, file, part)
		if err == nil {
			err = r.disk.Rename(part, path)
		}
	}
	if err != nil {
		if context.Cause(ctx) == errSuperseded {
			err = errSuperseded
		}
		r.log.Warn("file not received", "peer", peer, "file", file.Name, "err", err)
		return withoutPaths(err)
	}
	_ = r.disk.SyncDir(r.dir) // make the rename durable where the system supports it
	r.remember(part, path)
	r.log.Info("file received", "peer", peer, "file", file.Name, "bytes", file.Size, "sha256", sum)
	return WriteLine(out, Done{Path: path, SHA256: sum, TimeKept: file.KeepTime && hasTime(path, file.Modified)})
}

// receivedMode is the sender's mode, but never setuid, setgid, sticky or writable by all.
func receivedMode(file Header) os.FileMode { return cmp.Or(file.Mode&0o775, 0o600) }

func receivedTime(file Header) time.Time {
	if file.KeepTime {
		return file.Modified
	}
	return time.Now()
}

// timePrecision is the timestamp resolution of FAT, the coarsest file system.
const timePrecision = 2 * time.Second

// hasTime reports whether the file at path was modified at t. A file system may clamp a time without an error.
func hasTime(path string, t time.Time) bool {
	info, err := os.Lstat(path)
	return err == nil && info.ModTime().Sub(t).Abs() <= timePrecision
}

// confirmExisting completes the transfer without copying if path already has the right content, for example because
// an earlier Done was lost. Otherwise it returns an empty checksum. It only compares a file that came from the same
// transfer, so that a sender cannot probe the contents of other files.
func (r *Receiver) confirmExisting(ctx context.Context, in io.Reader, out io.Writer, file Header, part, path string) (checksum string, err error) {
	existing, err := os.Open(path)
	if err != nil {
		return "", nil
	}
	defer existing.Close()
	if info, err := existing.Stat(); err != nil || !r.cameFrom(part, info) {
		return "", nil
	}
	if err := WriteLine(out, Offset{Compare: true, Reports: true}); err != nil {
		return "", err
	}
	sum := sha256.New()
	checked := newReporter(out, Report{Step: StepChecking})
	_, readErr := io.Copy(io.MultiWriter(sum, checked), contextReader{ctx, existing})
	switch err := readChecksum(in, sum); {
	case err != nil && err != errChecksum:
		return "", err
	case err != nil, readErr != nil, existing.Chmod(receivedMode(file)) != nil, os.Chtimes(path, time.Time{}, receivedTime(file)) != nil:
		return "", nil
	}
	if err := WriteLine(out, Offset{Offset: file.Size, Reports: true}); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)), readChecksum(in, sum)
}

func (r *Receiver) remember(part, path string) {
	if info, err := os.Lstat(path); err == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.finished = append(r.finished[max(0, len(r.finished)+1-maxFinished):], finished{part, info})
	}
}

// cameFrom reports whether file is the renamed partial file part, and has not been modified since.
func (r *Receiver) cameFrom(part string, file os.FileInfo) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.finished, func(t finished) bool {
		return t.part == part && os.SameFile(t.file, file) && t.file.ModTime().Equal(file.ModTime())
	})
}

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

func (r *Receiver) receive(ctx context.Context, in io.Reader, out io.Writer, file Header, part string) (checksum string, err error) {
	_ = os.Chmod(part, 0o600) // an attempt that failed just before the rename may have left it read-only
	w, err := r.disk.OpenFile(part, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return "", err
	}
	defer func() {
		if err != nil {
			r.discard(w, part, err)
		}
	}()
	sum := sha256.New()
	checked := newReporter(out, Report{Step: StepChecking})
	offset, err := resume(ctx, w, io.MultiWriter(sum, checked), file.Size)
	if err != nil {
		return "", err
	}
	if err := WriteLine(out, Offset{Offset: offset, Reports: true}); err != nil {
		return "", err
	}
	disk := &writeback{file: w}
	copied := newReporter(out, Report{Step: StepCopying, Bytes: offset})
	rest := file.Size - offset
	n, err := io.CopyBuffer(io.MultiWriter(disk, sum, copied), io.LimitReader(in, rest), make([]byte, 128<<10))
	if err == nil && n < rest {
		err = io.ErrUnexpectedEOF
	}
	if err := cmp.Or(disk.wait(), err); err != nil {
		return "", err
	}
	if err := readChecksum(in, sum); err != nil {
		return "", err
	}
	if err := w.Chmod(receivedMode(file)); err != nil { // not every file system has modes
		r.log.Warn("could not set the mode of a received file", "file", file.Name, "err", err)
	}
	if file.KeepTime {
		if err := os.Chtimes(part, time.Time{}, file.Modified); err != nil {
			r.log.Warn("could not set the modification time of a received file", "file", file.Name, "err", err)
		}
	}
	if err := errors.Join(w.Sync(), w.Close()); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)), nil
}

// resume hashes the existing bytes into sum, and leaves w positioned at the end of the file.
func resume(ctx context.Context, w fsutil.File, sum io.Writer, size int64) (offset int64, err error) {
	info, err := w.Stat()
	if err != nil {
		return 0, err
	}
	if info.Size() > size {
		return 0, w.Truncate(0)
	}
	return io.Copy(sum, contextReader{ctx, w})
}

func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

func withoutPaths(err error) error {
	if p, ok := errors.AsType[*os.PathError](err); ok {
		return fmt.Errorf("%s on the receiver: %w", p.Op, p.Err)
	}
	if l, ok := errors.AsType[*os.LinkError](err); ok {
		return fmt.Errorf("%s on the receiver: %w", l.Op, l.Err)
	}
	return err
}
