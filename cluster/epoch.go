package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/internal/durable"
)

// The file in Config.DataDir with the epoch of the latest instance.
const (
	epochFile   = "epoch"
	epochFormat = "parley-epoch 1\n%d\n"
)

// maxEpoch keeps a raised epoch from overflowing.
const maxEpoch = 1 << 62

// nextEpoch stores and returns the epoch of a new instance: now, or one above the stored epoch if that is more.
func nextEpoch(dir string, now uint64, log *slog.Logger) (uint64, error) {
	if dir == "" {
		return now, nil
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	path := filepath.Join(dir, epochFile)
	last, err := readEpoch(path, log)
	if err != nil {
		return 0, err
	}
	epoch := max(last+1, now)
	return epoch, durable.WriteFile(path, 0o600, fmt.Appendf(nil, epochFormat, epoch))
}

// readEpoch returns 0 if the file is missing or damaged. It renames a damaged file.
func readEpoch(path string, log *slog.Logger) (epoch uint64, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	_, _ = fmt.Sscanf(string(b), epochFormat, &epoch)
	if string(b) == fmt.Sprintf(epochFormat, epoch) && epoch < maxEpoch {
		return epoch, nil
	}
	damaged := fmt.Errorf("%s is damaged: it has %.40q", path, b)
	aside := fmt.Sprintf("%s.damaged-%d", path, time.Now().UnixMilli())
	if err := os.Rename(path, aside); err != nil {
		return 0, fmt.Errorf("%w, and it cannot be set aside: %w", damaged, err)
	}
	log.Warn("epoch file set aside, the clock gives the epoch", "moved_to", aside, "err", damaged)
	return 0, nil
}
