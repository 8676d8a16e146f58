// Package secretfile reads files that hold keys or tokens.
package secretfile

import (
	"fmt"
	"io/fs"
	"os"
	"runtime"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Read reads a file that must be accessible only to its owner and group. If other users have access, the
// error includes the command that fixes the mode. Permissions are not checked on Windows. The file may be a
// pipe, and is limited to 1 MiB.
func Read(path string) ([]byte, error) {
	if err := Check(path); err != nil {
		return nil, err
	}
	return fsutil.Read(path, fsutil.MiB)
}

// Check fails if all users have access to a file.
func Check(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	switch {
	case info.Mode().Perm()&0o007 == 0 || runtime.GOOS == "windows":
		return nil
	case info.IsDir() || info.Mode()&fs.ModeDevice != 0: // do not suggest chmod, which would be harmful here
		return fmt.Errorf("%s is a directory or a device; specify the file that contains the key", path)
	}
	return fileerr.WithRemedy(fmt.Errorf("%s is readable or writable by all users (mode %#o); run: chmod 600 %s", path, info.Mode().Perm(), path))
}
