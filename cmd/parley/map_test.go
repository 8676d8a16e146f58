//go:build integration && unix

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMapValuesAndMistakes(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--map", "flags")
	prints := func(want string, args ...string) {
		t.Helper()
		if got := h.must(append([]string{"map"}, args...)...); got != want+"\n" {
			t.Errorf("%q prints %q, want %q", args, got, want)
		}
	}
	for _, value := range []string{"-18446744073709551617.10", "null", `"a?b&c\\u0026"`, `{"b":1,"a":[]}`} {
		h.must("map", "set", "flags", "k", value)
		prints(value, "get", "flags", "k")
		prints(`{"key":"k","value":`+value+`}`, "ls", "flags", "--json")
	}
	h.feed("1.10\n", "map", "set", "flags", "k", "--text")
	prints(`"1.10"`, "get", "flags", "k", "--join", one.addr)
	prints("1.10", "get", "flags", "k", "--text")
	h.must("map", "set", "flags", "x\x1b[2J\n", "--text", "\u009b")
	prints(`"x\x1b[2J\n" "\u009b"`, "ls", "flags", "x")

	h.fails(1, []string{"not JSON", "--text"}, "map", "set", "flags", "k", "on")
	h.fails(1, []string{"missing VALUE"}, "map", "set", "flags", "k")
	h.fails(1, []string{"did you mean", "--map flgas"}, "map", "get", "flgas", "k")
	h.fails(1, []string{"no live node"}, "map", "ls", "flgas", "--join", one.addr)
	h.fails(3, []string{"with the same --join"}, "map", "get", "flags", "other", "--join", one.addr)
	h.fails(1, []string{"only an agent"}, "map", "set", "flags", "k", "1", "--join", one.addr)
	if r := h.do("map", "get", "flags", "other", "--json"); r.code != 3 || !strings.Contains(r.out, "no_such_key") || !strings.Contains(r.err, "no other copy") {
		t.Errorf("missing key: got %+v, want exit code 3 and no_such_key", r)
	}
}

func TestMapBeyondTheWindow(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--map", "m")
	keys := testwait.Size(6, 55)
	for i := range keys {
		h.feed(strings.Repeat("x", 300_000), "map", "set", "m", fmt.Sprint(i), "--text")
	}
	if got := strings.Count(h.must("map", "ls", "m"), "\n"); got != keys {
		t.Errorf("got %d keys, want %d", got, keys)
	}
	watch := h.start("", "map", "watch", "m")
	watch.awaitStdout("\nready\n")
	one.signal(syscall.SIGTERM)
	watch.wantExit(2)
	one.wantExit(0)
}

func TestMapAtAReaderWithoutAWriter(t *testing.T) {
	h := newHost(t)
	h.issued("reader", "writer", "alice")
	for _, name := range []string{"reader", "writer"} {
		if err := os.WriteFile(filepath.Join(h.dir, name, "policy"), []byte("node:writer write flags\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	reader := h.secured("reader", "--map", "flags")
	for _, row := range []struct {
		args string
		code int
		says string
	}{
		{"ls flags", 5, "has not caught up"},
		{"ls flags --wait", 5, "has not caught up"},
		{"get flags k", 5, "other copies may"},
		{"set flags k 1", 8, `"node:reader write flags"`},
		{"set flags k 1 --wait", 8, `cannot set "k"`},
		{"delete flags k --wait", 8, `cannot delete "k"`},
	} {
		eventually(t, row.args+" says "+row.says, func() bool { // a busy machine may miss the short timeout
			r := h.do(strings.Fields("map " + row.args + " --timeout 100ms")...)
			return r.code == row.code && strings.Contains(r.err, row.says)
		})
	}
	watch := h.start("", "map", "watch", "flags", "--agent", "reader", "--wait")
	h.secured("writer", "--map", "flags", "--join", reader.addr)
	h.must("map", "set", "flags", "k", "1", "--agent", "writer")
	watch.awaitStdout("set k 1\n")
	h.must("map", "get", "flags", "k", "--join", reader.addr, "--identity", "alice")
}

func TestReloadListsAddedAndRemovedMaps(t *testing.T) {
	h := newHost(t)
	file := filepath.Join(h.dir, "agent.toml")
	configure := func(maps string) {
		if err := os.WriteFile(file, []byte("map = ["+maps+"]"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configure(`"flags", "old"`)
	h.agent("node1", "--config", file)
	for _, row := range []struct{ maps, says string }{
		{`"flags", "routes", "online:owned"`, "maps: added online:owned, routes; removed old\n"},
		{`"flags"`, "maps: added none; removed online:owned, routes\n"},
		{`"flags"`, ""},
		{`"flags:1h"`, "these keys have changed and apply only after a restart: map\n"},
	} {
		configure(row.maps)
		r := h.do("reload")
		if _, rest, _ := strings.Cut(r.err, " unchanged\n"); r.code != 0 || rest != row.says {
			t.Errorf("a reload with %s gives %+v, want %q", row.maps, r, row.says)
		}
	}
	configure(`"new"`)
	if out := h.must("reload", "--json"); !strings.Contains(out, `"maps":{"added":["new"],"removed":["flags"]}`) {
		t.Errorf("reload --json printed %s, want new added and flags removed", out)
	}
}

func TestMapWithOtherOptions(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--map", "m")
	h.must("map", "set", "m", "k", "1")
	h.agent("node2", "--map", "m:owned", "--join", one.addr)
	h.fails(8, []string{"m:owned", "node1"}, "map", "ls", "m", "--agent", "node2")
	eventually(t, "the copy that was in use answers with a warning", func() bool {
		r := h.do("map", "get", "m", "k", "--agent", "node1")
		return r.out == "1\n" && strings.Contains(r.err, "node2")
	})
	if r := h.do("doctor", "--agent", "node1"); !strings.Contains(r.out, "The map m has different options") {
		t.Errorf("doctor does not report the different options: %s", r.out)
	}
}
