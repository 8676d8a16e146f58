package fsutil

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

const (
	KiB = 1 << 10
	MiB = 1 << 20
)

// Reasons for rejecting a file. They are wrapped in a *fs.PathError.
var (
	ErrTooLarge   = errors.New("the file is too large")
	ErrNotRegular = errors.New("not a regular file")
)

// Read returns the contents of a file of at most limit bytes. The file may be a pipe, as a shell's
// <(...) is; Read then waits for its writer.
//
// Every error is a *fs.PathError. An empty file gives an empty slice, never nil.
func Read(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, int64(limit)+1))
	if err != nil {
		return nil, err
	}
	if len(b) > limit {
		return nil, &fs.PathError{Op: "read", Path: path, Err: fmt.Errorf("%w: the limit is %s", ErrTooLarge, size(limit))}
	}
	return b, nil
}

// ReadRegular is like Read, for a file that is read repeatedly or whose path the user did not choose. It rejects
// pipes and devices, which could block forever.
func ReadRegular(path string, limit int) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, &fs.PathError{Op: "read", Path: path, Err: ErrNotRegular}
	}
	return Read(path, limit)
}

func size(bytes int) string {
	switch {
	case bytes%MiB == 0:
		return fmt.Sprintf("%d MiB", bytes/MiB)
	case bytes%KiB == 0:
		return fmt.Sprintf("%d KiB", bytes/KiB)
	}
	return fmt.Sprintf("%d bytes", bytes)
}
