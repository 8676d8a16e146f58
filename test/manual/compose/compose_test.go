//go:build integration

// Package compose_test tests the Dockerfile, docker-compose.yml and the container guide on a Docker engine.
package compose_test

import (
	"bufio"
	"os/exec"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// TestCompose runs run.sh, which logs each check.
func TestCompose(t *testing.T) {
	testwait.External(t, "builds an image and takes minutes")
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("bash is not installed: ", err)
	}
	cmd := exec.Command(bash, "run.sh")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var skipped, last string
	for lines := bufio.NewScanner(out); lines.Scan(); {
		last = lines.Text()
		t.Log(last)
		if reason, ok := strings.CutPrefix(last, "SKIP: "); ok {
			skipped = reason
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(last, "compose: ") {
		if skipped == "" {
			t.Fatal("run.sh exited without reporting how many checks passed")
		}
		t.Skip(skipped)
	}
}
