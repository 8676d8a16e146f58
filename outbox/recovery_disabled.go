package outbox

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// These texts describe what an operator loses by starting with an empty file.
const (
	withoutOutbox = "the messages in the old file will not be delivered"
	withoutInbox  = "messages that were handled but not yet acknowledged will be handled again"
)

// disabledStore returns a disabled store that replaces a file that could not be opened, and logs the remedy. It
// returns nil if err is a configuration error rather than a problem with an existing file.
func disabledStore(dir, name string, err error, loss string, log *slog.Logger) *store.Store {
	path := filepath.Join(dir, name)
	failure, ok := errors.AsType[*StoreError](err)
	if _, missing := os.Lstat(path); !ok || dir == "" || missing != nil || errors.Is(err, ErrInUse) || errors.Is(err, ErrOtherNode) {
		return nil
	}
	if absolute, err := filepath.Abs(path); err == nil { // the operator's shell may have a different working directory
		path = absolute
	}
	cause := &store.DisabledError{Reason: failure.Err.Error(), Advice: remedyFor(path, err, loss)}
	log.Error("this store is disabled because its file is unusable; the rest of the node keeps running",
		slog.String("file", path), slog.String("err", cause.Reason), slog.String("remedy", cause.Advice))
	return store.Disabled(path, cause, wrapStoreError)
}

func remedyFor(path string, err error, loss string) string {
	discard := fmt.Sprintf("run "+wiretext.MoveAside+` and restart the node to start with an empty file (%s)`,
		shellWord(path), shellWord(store.DamagedName(path)), loss)
	switch {
	case errors.Is(err, ErrDiskFull):
		return "free some disk space and restart the node"
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return "make the file and its directory writable for the node's user, and restart the node"
	case errors.Is(err, syscall.EIO):
		return "check the disk, replace the file with a copy of its readable parts (ddrescue) and restart the node, or " + discard
	case isDamage(err):
		return "stop the node and restore the file from a backup, or " + discard
	}
	return "fix the cause and restart the node, or " + discard
}

func shellWord(path string) string {
	if !strings.ContainsAny(path, " \t\n'\"\\$`!&|;<>()[]{}*?#~") {
		return path
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

func isDisabled(err error) bool { return errors.As(err, new(*store.DisabledError)) }
