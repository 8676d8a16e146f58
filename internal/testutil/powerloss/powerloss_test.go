package powerloss

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// failures is a TB that records the first failure and continues.
type failures struct{ first string }

func (*failures) Helper() {}

func (f *failures) Fatalf(format string, args ...any) {
	if f.first == "" {
		f.first = fmt.Sprintf(format, args...)
	}
}

// replaceFile replaces a file atomically, except for the given mistake.
func replaceFile(disk *Disk, path, text, mistake string) error {
	temp, flag := path+".new", os.O_WRONLY|os.O_CREATE
	if mistake == "overwrite in place" {
		temp = path
	}
	file, err := disk.OpenFile(temp, flag, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	if mistake == "bypass the disk" {
		err = os.WriteFile(temp, []byte(text), 0o600)
	} else {
		_, err = file.Write([]byte(text))
	}
	if mistake == "repeat a failed sync" {
		disk.Fail = func(Op, string) error { return errors.New("I/O error") }
		_ = file.Sync()
		disk.Fail = nil
	}
	if mistake != "skip the file's sync" {
		err = errors.Join(err, file.Sync())
	}
	err = errors.Join(err, file.Close())
	if temp != path {
		err = errors.Join(err, disk.Rename(temp, path))
	}
	if mistake != "skip the directory's sync" {
		err = errors.Join(err, disk.SyncDir(filepath.Dir(path)))
	}
	return err
}

func TestCheckerFindsMistakes(t *testing.T) {
	for mistake, want := range map[string]string{
		"none":                      "",
		"overwrite in place":        "was torn",
		"skip the file's sync":      "lost [write file.new]",
		"repeat a failed sync":      "lost [write file.new]",
		"skip the directory's sync": "rename file]",
		"bypass the disk":           "got: \n",
	} {
		root := t.TempDir()
		disk, path := NewDisk(root), filepath.Join(root, "file")
		var failed failures
		checker := Check(&failed, disk, func(root string) string {
			text, _ := os.ReadFile(filepath.Join(root, "file"))
			return string(text)
		})
		err := replaceFile(disk, path, "old", "none")
		checker.Expect("old", "new")
		if err = errors.Join(err, replaceFile(disk, path, "new", mistake)); err != nil {
			t.Fatal(err)
		}
		checker.Expect("new")
		if !strings.Contains(failed.first, want) || want == "" && failed.first != "" {
			t.Errorf("with the mistake %q, got the failure %q, want %q", mistake, failed.first, want)
		}
	}
}
