//go:build integration && linux

package netns

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A copy with default flags resumes after either end sleeps for a minute, is listed as failed, and wakes with a new
// address.
func TestCopySurvivesSleep(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ senderSleeps, leaves bool }{
		"receiver":       {},
		"sender":         {senderSleeps: true},
		"receiving leaf": {leaves: true},
		"sending leaf":   {senderSleeps: true, leaves: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			copyThroughSleep(t, c.senderSleeps, c.leaves)
		})
	}
}

func copyThroughSleep(t *testing.T, senderSleeps, leaves bool) {
	const size, before = 200 << 20, 50 << 20
	hosts, incoming := newNetwork(t, 3), t.TempDir()
	server := hosts[0].start(t, "server", "--bind", "0.0.0.0:7946")
	if leaves {
		openOnly(t, hosts[1])
		openOnly(t, hosts[2])
	}
	flags := []string{"--bind", "0.0.0.0:7946", "--join", server.IP, "--files", incoming}
	sender := hosts[1].start(t, "sender", flags...)
	receiver := hosts[2].start(t, "receiver", flags...)
	sender.waitStatus(t, "alive", receiver)

	// Without the stall, the copy could finish before a starved test notices its progress.
	resume := hosts[2].stallAfter(t, 2*before)
	cp := sender.Parley("cp", "--json", "--timeout", "5s", noiseFile(t, size), "receiver:") // the default, which the harness replaces
	testwait.For(t, "a quarter has arrived", func() bool { return partialSize(incoming) >= before })
	sleeper, processes := receiver, []*harness.Process{receiver.Process}
	if senderSleeps {
		sleeper, processes = sender, []*harness.Process{sender.Process, cp}
	}
	for _, p := range processes {
		p.Signal(syscall.SIGSTOP)
	}
	sleeper.Unplug(true)
	resume()
	wake := time.After(time.Minute)
	server.waitStatus(t, "failed", sleeper)
	<-wake
	kept := partialSize(incoming)
	sleeper.Move("10.77.0.44")
	sleeper.Unplug(false)
	woke := time.Now()
	for _, p := range processes {
		p.Signal(syscall.SIGCONT)
	}

	cp.Until("it ends", func() bool {
		if now := partialSize(incoming); now > 0 && now < kept {
			t.Fatalf("the partial file has shrunk from %d to %d bytes", kept, now)
		}
		return cp.Ended()
	})
	var result struct{ Bytes, Resumed int }
	if err := json.Unmarshal([]byte(cp.End(0)), &result); err != nil || result.Bytes != size || kept < before {
		t.Errorf("got %+v, %v with %d bytes kept; want the whole file and at least a quarter kept", result, err, kept)
	}
	if !senderSleeps && !strings.Contains(cp.Err(), "retrying for up to") {
		t.Errorf("cp did not report that it was retrying: %q", cp.Err())
	}
	t.Logf("%d MiB were left, and arrived %v after the wake; cp said:\n%s", (size-kept)>>20, time.Since(woke), cp.Err())
}

func noiseFile(t *testing.T, size int64) string {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "noise"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.CopyN(f, rand.Reader, size); err != nil {
		t.Fatal(err)
	}
	return f.Name()
}

// partialSize returns the size of the partial file in dir, or 0.
func partialSize(dir string) int64 {
	parts, _ := filepath.Glob(filepath.Join(dir, ".*.part"))
	for _, part := range parts {
		if info, err := os.Stat(part); err == nil {
			return info.Size()
		}
	}
	return 0
}
