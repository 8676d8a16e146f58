// Package sockettest helps tests create Unix sockets, whose paths are limited to about 100 bytes.
package sockettest

import (
	"os"
	"testing"
)

func ShortDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "pc")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}
