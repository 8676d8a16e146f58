package self

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var discard = slog.New(slog.DiscardHandler)

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	content, err := os.ReadFile(path)
	must(t, err)
	equal(t, "content of "+filepath.Base(path), string(content), want)
}

func TestEpochIsTheClockWithoutADirectory(t *testing.T) {
	epoch, err := NextEpoch("", 7, discard)
	must(t, err)
	equal(t, "epoch", epoch, 7)
}

func TestEpochIncreasesEvenIfTheClockGoesBack(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	for _, step := range []struct{ now, want uint64 }{{100, 100}, {100, 101}, {5, 102}, {200, 200}, {1<<62 - 1, 1<<62 - 1}, {5, 1 << 62}} {
		epoch, err := NextEpoch(dir, step.now, discard)
		must(t, err)
		equal(t, "epoch", epoch, step.want)
		wantContent(t, filepath.Join(dir, "epoch"), fmt.Sprintf("parley-epoch 1\n%d\n", step.want))
	}
}

func TestDamagedEpochFileIsSetAside(t *testing.T) {
	for name, c := range map[string]struct{ content, logged string }{
		"empty":         {"", "is damaged"},
		"truncated":     {"parley-epoch 1\n12", "is damaged"},
		"trailing data": {"parley-epoch 1\n12\nx", "is damaged"},
		"may overflow":  {fmt.Sprintf("parley-epoch 1\n%d\n", uint64(1<<62)), "is damaged"},
		"huge":          {strings.Repeat("x", 4097), "the limit is 4 KiB"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			must(t, os.WriteFile(filepath.Join(dir, epochFile), []byte(c.content), 0o600))
			var log strings.Builder
			epoch, err := NextEpoch(dir, 7, slog.New(slog.NewTextHandler(&log, nil)))
			must(t, err)
			equal(t, "epoch", epoch, 7)
			for _, text := range []string{"WARN", "damaged epoch file aside", c.logged} {
				equal(t, "logged "+text, strings.Contains(log.String(), text), true)
			}
			aside, _ := filepath.Glob(filepath.Join(dir, "epoch.damaged-*"))
			if len(aside) != 1 {
				t.Fatalf("got the files %q, want one", aside)
			}
			wantContent(t, aside[0], c.content)
		})
	}
}

func TestUnusableEpochPathIsAnError(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	must(t, os.WriteFile(file, nil, 0o600))
	must(t, os.Mkdir(filepath.Join(dir, epochFile), 0o700))
	for name, path := range map[string]string{"the directory is a file": file, "the file is a directory": dir} {
		_, err := NextEpoch(path, 7, discard)
		equal(t, name, err != nil, true)
	}
}

func TestOverwriteNeedsAnExistingFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), epochFile)
	equal(t, "failed without a file", overwrite(path, []byte("10")) != nil, true)
	must(t, os.WriteFile(path, []byte("9"), 0o600))
	must(t, overwrite(path, []byte("10")))
	wantContent(t, path, "10")
}
