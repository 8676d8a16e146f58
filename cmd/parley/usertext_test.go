//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSubscriptionPrefixKeepsItsTrailingSpace(t *testing.T) {
	h := newHost(t)
	byVariable := *h
	byVariable.env = append(byVariable.env, "PARLEY_SP_SUBSCRIBE=gold , silver \r")
	for name, c := range map[string]struct {
		host *host
		args []string
	}{"flag": {h, []string{"--subscribe", "gold "}}, "variable": {&byVariable, nil}} {
		url := "ipc://" + filepath.Join(h.dir, name)
		sub := c.host.start("", append([]string{"sp", "sub", "--listen", url, "--count", "1"}, c.args...)...)
		eventually(t, "the subscriber listens", func() bool {
			_, err := os.Stat(filepath.Join(h.dir, name))
			return err == nil
		})
		h.feed("goldfish 1\nsilverfish 2\ngold 3\n", "sp", "pub", "--dial", url)
		sub.awaitStdout("gold 3")
	}
}

func TestTextReachesTheReceiverUnchanged(t *testing.T) {
	h := newHost(t)
	incoming, file := t.TempDir(), filepath.Join(h.dir, "db-02:00:00.sql")
	h.agent("node1", "--files", incoming)
	h.listen("node1", "--exec", `echo "[$PARLEY_HEADER_X]"`)
	if got := h.must("request", "node1", "body", "-H", " x=v "); strings.TrimSpace(got) != "[v ]" {
		t.Errorf("got header %s, want [v ]", got)
	}
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.must("cp", file, "node1:")
	if _, err := os.Stat(filepath.Join(incoming, filepath.Base(file))); err != nil {
		t.Error(err)
	}
}

func TestUsageErrorsSuggestTheRightForm(t *testing.T) {
	h := newHost(t)
	h.fails(1, []string{"is a directory", "tar c"}, "cp", "-r", h.dir, "node1:")
	h.fails(1, []string{"--retry", "use a duration such as 5s"}, "cp", "-r", "soon", "file", "node1:")
	h.fails(1, []string{"matches more", `"home.*.temp"`}, "subscribe", "home/+/temp")
}
