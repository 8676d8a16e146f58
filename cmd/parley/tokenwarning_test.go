//go:build integration && unix

package main

import (
	"strings"
	"testing"
)

func TestHeadingInATokenFileDrawsAWarning(t *testing.T) {
	h := newHost(t)
	const heading, warning = "shop.example.com", "tokens: line 2 is a full-access token"
	generated := h.must("keygen")
	h.create("tokens", generated+heading+"\n")
	flags := []string{"--http", "127.0.0.1:0", "--http-token-file", "tokens"}

	h.wantOutput(0, []string{warning}, append([]string{"agent", "--check", "--name", "web"}, flags...)...)
	web := h.agent("web", flags...)
	web.awaitStderr(warning)
	h.wantOutput(0, []string{warning, "2 unchanged"}, "reload", "--agent", "web")
	web.awaitStderr(`level=WARN msg="` + warning)
	if strings.Contains(web.Err(), heading) {
		t.Errorf("the log has the token:\n%s", web.Err())
	}

	h.create("tokens", generated+"# "+heading+"\n")
	if r := h.do("reload", "--agent", "web"); r.code != 0 || strings.Contains(r.err, "warning") {
		t.Errorf("after the fix: got %+v, want success without a warning", r)
	}
}
