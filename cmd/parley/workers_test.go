//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestOutboxForAGroup(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_AGENT=front")
	w1 := h.agent("w1")
	front := h.agent("front", "--data-dir", h.dataDir("front"), "--join", w1.addr)
	if got := h.stores("@workers", "a"); !strings.Contains(got, "@workers/1; @workers has no members") {
		t.Errorf("send printed %q, want a warning that @workers has no members", got)
	}
	h.stores("@workers", "--once", "b")
	h.stores("@dir=/a?b", "never")
	h.must("outbox", "rm", "@dir=/a?b/1")
	if r := h.do("send", "--outbox", "--owner", "k", "@workers", "x"); r.code != 1 {
		t.Errorf("with --owner: got %+v, want exit code 1", r)
	}

	h.listen("w1", "--group", "workers", "--parallel", "2", "--exec", "echo $(cat) >> begun; "+untilReleased)
	begun := func() bool {
		b, _ := os.ReadFile(filepath.Join(h.dir, "begun"))
		return slices.Contains([]string{"a\nb\n", "b\na\n"}, string(b))
	}
	eventually(t, "both jobs run concurrently", begun)
	h.shows(`@workers/2 +running .* w1 has been running it`, "outbox", "ls", "--node", "@workers")
	front.crash()
	h.agent("front", "--data-dir", h.dataDir("front"), "--join", w1.addr)
	h.script("release", "")
	h.awaitEmptyOutbox("front")
	if !begun() {
		t.Error("a job ran again")
	}
}

func TestBroadcastAndCopyToAGroup(t *testing.T) {
	testwait.LongOnly(t)
	h := newHost(t)
	h.env = append(h.env, "PARLEY_AGENT=web1")
	dirs := []string{t.TempDir(), t.TempDir()}
	one := h.agent("web1", "--tag", "role=web", "--tag", "first=yes", "--files", dirs[0], "--http", "127.0.0.1:0")
	two := h.agent("web2", "--tag", "role=web", "--files", dirs[1], "--join", one.addr)
	h.eventuallyShows(`web2 .*alive`, "members")
	h.script("file", "content")

	h.shows(`web1 +handled\s+web2 +handled`, "broadcast", "--to", "@role=web", "hello")
	h.shows(`web1 +copied\s+web2 +copied`, "cp", "file", "@role=web:")
	if gone(filepath.Join(dirs[0], "file")) || gone(filepath.Join(dirs[1], "file")) {
		t.Error("a member lacks the file")
	}
	w := h.httpOf("web1")
	w.call(200, `"handled":["web1"]`, "POST", "/v1/broadcast?to=@first=yes", "x")
	w.call(400, "invalid to", "POST", "/v1/broadcast?to=", "x")

	two.kill()
	h.eventuallyShows(`web2 .*failed`, "members")
	for _, tt := range []struct {
		code  int
		words string
		args  []string
	}{
		{6, "web2", []string{"broadcast", "--to", "@role=web", "x"}},
		{6, "web2", []string{"cp", "file", "@role=web:"}},
		{3, "@role=web", []string{"broadcast", "--to", "@web", "x"}},
		{3, "@role=web", []string{"cp", "file", "@web:"}},
		{1, "--to", []string{"broadcast", "--to", "", "x"}},
	} {
		if r := h.do(tt.args...); r.code != tt.code || !strings.Contains(r.out+r.err, tt.words) {
			t.Errorf("%v: got %+v, want exit code %d and %q", tt.args, r, tt.code, tt.words)
		}
	}
}
