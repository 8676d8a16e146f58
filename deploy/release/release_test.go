package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/stamp"
)

func TestVersionComesFromTheTag(t *testing.T) {
	dir := t.TempDir()
	git := func(args ...string) {
		t.Helper()
		env := []string{"GIT_CONFIG_GLOBAL=" + os.DevNull, "GIT_COMMITTER_DATE=2026-01-02T03:04:05Z"}
		if _, err := output(env, "git", append([]string{"-C", dir, "-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...); err != nil {
			t.Fatal(err)
		}
	}
	want := func(given, version string) {
		t.Helper()
		src, err := describeSource(dir, given)
		if got := strings.TrimSuffix(src.version, ".g"+src.commit[:min(7, len(src.commit))]); err != nil || got != version {
			t.Errorf("given %q: version %q, error %v; want %s", given, src.version, err, version)
		}
	}
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, "file"), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err)
	}

	const snapshot = stamp.Development + ".20260102030405"
	git("init")
	write("one")
	git("add", "file")
	git("commit", "-m", "one")
	want("", snapshot)
	want("v1.2.3-rc.1", "1.2.3-rc.1")
	git("tag", "v0.3.0")
	want("", "0.3.0")
	write("changed")
	want("", snapshot)
	git("commit", "-am", "two")
	want("", snapshot)
	want("0.4.0", "0.4.0")

	for _, bad := range []string{"0.3", "latest", "0.3.0 x", "../0.3.0"} {
		if _, err := describeSource(dir, bad); err == nil || !strings.Contains(err.Error(), "VERSION=1.2.3") {
			t.Errorf("version %q: got %v, want an error with an example", bad, err)
		}
	}
}

func TestParsePlatforms(t *testing.T) {
	for list, want := range map[string]int{"": 7, "linux/arm64": 1, "linux/amd64,windows/arm64 darwin/arm64": 3, "linux": 0} {
		got, err := parsePlatforms(list)
		if len(got) != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v; want %d platforms", list, got, err, want)
		}
	}
}

func TestOnlyAPreviousReleaseIsRemoved(t *testing.T) {
	dir := t.TempDir()
	stays := map[string]bool{"parley_0.2.0_linux_amd64.deb": false, "parley_0.2.0_windows_arm64.zip": false, checksums: false, "notes.txt": true, "parley": true}
	for name := range stays {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := prepareOutput(dir); err != nil {
		t.Fatal(err)
	}
	for name, want := range stays {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != want {
			t.Errorf("%s: stays %t, want %t", name, err == nil, want)
		}
	}
}
