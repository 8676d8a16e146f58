package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestUnsupportedToolchainIsExplained(t *testing.T) {
	if err := (toolchain{supportedVersion + ".3", "linux", "amd64", "/go", "/mod"}).check(); err != nil {
		t.Errorf("a supported toolchain is rejected: %v", err)
	}
	for want, installed := range map[string]toolchain{
		"this is go1.99.0": {"go1.99.0", "linux", "amd64", "/go", "/mod"},
		"on linux/arm64":   {supportedVersion, "linux", "arm64", "/go", "/mod"},
		"module cache":     {supportedVersion, "linux", "amd64", "/mod/toolchain", "/mod"},
	} {
		if err := installed.check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want an error with %q", installed, err, want)
		}
	}
}

func TestEditsApplyToCopies(t *testing.T) {
	dir, src := t.TempDir(), t.TempDir()
	original := filepath.Join(src, "file.go")
	if err := os.WriteFile(original, []byte("a b a"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := writeOverlay(dir, src, []edit{{"file.go", "a", "x"}, {"file.go", "b", "y"}}); err != nil {
		t.Fatal(err)
	}
	var overlay struct{ Replace map[string]string }
	if err := json.Unmarshal(readFile(t, filepath.Join(dir, "overlay.json")), &overlay); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{original: "a b a", overlay.Replace[original]: "x y x"} {
		if got := readFile(t, path); string(got) != want {
			t.Errorf("%s contains %q, want %q", path, got, want)
		}
	}

	err := writeOverlay(dir, src, []edit{{"file.go", "absent", "x"}})
	if err == nil || !strings.Contains(err.Error(), "not supported") {
		t.Errorf("an edit that does not apply returned %v", err)
	}
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}
