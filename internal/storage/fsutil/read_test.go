package fsutil

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

func TestReadEnforcesItsLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	for _, read := range []func(string, int) ([]byte, error){Read, ReadRegular} {
		if _, err := read(path+".missing", KiB); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a missing file: got %v, want ErrNotExist", err)
		}
		for _, n := range []int{0, KiB, KiB + 1} {
			if err := os.WriteFile(path, make([]byte, n), 0o600); err != nil {
				t.Fatal(err)
			}
			b, err := read(path, KiB)
			if n <= KiB && (err != nil || b == nil || len(b) != n) {
				t.Errorf("%d bytes: got %d, %v; want all of them", n, len(b), err)
			}
			if n > KiB && (!errors.Is(err, ErrTooLarge) || !strings.Contains(err.Error(), path+": the file is too large: the limit is 1 KiB")) {
				t.Errorf("%d bytes: got %v, want ErrTooLarge with the path and limit", n, err)
			}
		}
	}
}

func TestLimitIsStatedInTheLargestExactUnit(t *testing.T) {
	for bytes, want := range map[int]string{2 * MiB: "2 MiB", MiB + KiB: "1025 KiB", KiB + 1: "1025 bytes", 100: "100 bytes"} {
		if got := size(bytes); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestDevicesAndPipes(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("no /dev")
	}
	if _, err := Read("/dev/zero", MiB); !errors.Is(err, ErrTooLarge) {
		t.Errorf("/dev/zero: got %v, want ErrTooLarge", err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	_, err = w.WriteString("text")
	if err = errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	path := fmt.Sprintf("/dev/fd/%d", r.Fd())
	if _, err := ReadRegular(path, KiB); !errors.Is(err, ErrNotRegular) {
		t.Errorf("ReadRegular of a pipe: got %v, want ErrNotRegular", err)
	}
	if b, err := Read(path, KiB); err != nil || string(b) != "text" {
		t.Errorf("Read of a pipe: got %q, %v; want text", b, err)
	}
}
