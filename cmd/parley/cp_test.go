//go:build integration && unix

package main

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// fieldOfEach returns the given field of each JSON line, without quotes. An absent field yields an empty string.
func fieldOfEach(t *testing.T, lines, field string) (values []string) {
	t.Helper()
	for line := range strings.Lines(lines) {
		var object map[string]json.RawMessage
		if err := json.Unmarshal([]byte(line), &object); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		values = append(values, strings.Trim(string(object[field]), `"`))
	}
	return values
}

// wantField checks one field of each line of JSON.
func wantField(t *testing.T, lines, field string, want ...string) {
	t.Helper()
	if got := fieldOfEach(t, lines, field); !slices.Equal(got, want) {
		t.Errorf("%s is %q, want %q, in %.2000s", field, got, want, lines)
	}
}

func TestCopySeveralFiles(t *testing.T) {
	h := newHost(t)
	incoming, past := t.TempDir(), time.Date(2001, 2, 3, 4, 5, 6, 0, time.UTC)
	h.agent("node1", "--files", incoming, "--tag", "role=web")
	for _, name := range []string{"a", "b", "c"} {
		path := filepath.Join(h.dir, name)
		if err := errors.Join(os.WriteFile(path, []byte(name), 0o600), os.Chtimes(path, past, past)); err != nil {
			t.Fatal(err)
		}
	}
	isOld := func(name string) bool {
		t.Helper()
		info, err := os.Stat(filepath.Join(incoming, name))
		if err != nil {
			t.Fatal(err)
		}
		return info.ModTime().Equal(past)
	}

	h.fails(1, []string{"no such file"}, "cp", "a", "missing", "node1:")
	h.fails(1, []string{"without a name"}, "cp", "a", "b", "node1:both")
	h.fails(1, []string{"would overwrite"}, "cp", "a", "./a", "node1:")
	if entries, _ := os.ReadDir(incoming); len(entries) > 0 {
		t.Errorf("an invalid command line sent %v, want nothing", entries)
	}

	if err := os.Mkdir(filepath.Join(incoming, "b"), 0o700); err != nil {
		t.Fatal(err)
	}
	r := h.do("cp", "--json", "a", "b", "c", "node1:")
	if r.code != 6 || !strings.HasSuffix(r.err, "1 of 3 files; send these again: b\n") || isOld("a") || isOld("c") {
		t.Errorf("got %+v, want exit code 6, only b failed, and new modification times", r)
	}
	wantField(t, r.out, "file", "a", "b", "c")
	wantField(t, r.out, "code", "", "handler_failed", "")
	h.fails(3, []string{"send these again: a c"}, "cp", "a", "c", "nobody:")

	wantField(t, h.must("cp", "-p", "--json", "a", "c", "@role=web:"), "time_kept", "true", "true")
	if !isOld("a") || !isOld("c") {
		t.Error("the times were not kept")
	}
}
