//go:build integration && unix

package main

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestSPPullLeavesLaterMessagesToTheNext(t *testing.T) {
	if !testwait.Timed() {
		t.Skip("the first puller must close between two messages; set PARLEY_TEST_TIMED=1")
	}
	h := newHost(t)
	url := h.start("1\n2\n3\n4\n5\n", "sp", "push", "--listen", h.ipc("work"), "--lines", "--interval", "80ms").awaitURL()
	for _, want := range []string{"1\n2\n", "3\n4\n"} {
		if got := h.must("sp", "pull", "--dial", url, "--count", "2"); got != want {
			t.Errorf("pulled %q, want %q", got, want)
		}
	}
}
