package self

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const (
	epochFile   = "epoch"
	epochFormat = "parley-epoch 1\n%d\n"
)

const maxEpochFile = 4 * fsutil.KiB

// MaxEpoch keeps a raised epoch from overflowing.
const MaxEpoch = 1 << 62

// NextEpoch stores and returns the epoch for a new instance, which is the larger of now and the stored epoch plus
// one. A full disk is not an error.
func NextEpoch(dir string, now uint64, log *slog.Logger) (uint64, error) {
	if dir == "" {
		return now, nil
	}
	if err := fsutil.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	path := filepath.Join(dir, epochFile)
	last, err := readEpoch(path, log)
	if err != nil {
		return 0, err
	}
	epoch := max(last+1, now)
	content := fmt.Appendf(nil, epochFormat, epoch)
	err = fsutil.WriteFile(path, 0o600, content)
	if !fsutil.IsFull(err) {
		return epoch, err
	}
	// The disk has no space for a new file, so overwrite the old one in place.
	if overwrite(path, content) != nil {
		log.Warn("cannot store the epoch because the disk is full; the next start relies on the clock", "epoch", epoch, "err", err)
	}
	return epoch, nil
}

// overwrite replaces the epoch file's contents in place. The new contents fit in one sector and are never shorter
// than the old, so a crash leaves either the old or the new epoch.
func overwrite(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}

// readEpoch returns the stored epoch, or 0 if the file is missing or damaged. It renames a damaged file.
func readEpoch(path string, log *slog.Logger) (epoch uint64, err error) {
	b, err := fsutil.ReadRegular(path, maxEpochFile)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	tooLarge := errors.Is(err, fsutil.ErrTooLarge)
	if err != nil && !tooLarge {
		return 0, err
	}
	_, _ = fmt.Sscanf(string(b), epochFormat, &epoch)
	if string(b) == fmt.Sprintf(epochFormat, epoch) && epoch < MaxEpoch {
		return epoch, nil
	}
	damaged := fmt.Errorf("%s is damaged: it contains %.40q", path, b)
	if tooLarge {
		damaged = err
	}
	aside := fmt.Sprintf("%s.damaged-%d", path, time.Now().UnixMilli())
	if err := os.Rename(path, aside); err != nil {
		return 0, fmt.Errorf("%w, and cannot be moved aside: %w", damaged, err)
	}
	log.Warn("moved a damaged epoch file aside; using the clock for the epoch", "moved_to", aside, "err", damaged)
	return 0, nil
}
