package store

import (
	"context"
	"os"
	"os/exec"
	"sync"
	"testing"
	"testing/synctest"
)

// startProcesses starts ten children, one after the other. Each shares its parent's file locks from fork to exec.
func startProcesses(t *testing.T) (starting context.Context, wait func()) {
	starting, done := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		defer done()
		for range 10 {
			child := exec.Command(os.Args[0], "-test.run=^$")
			child.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
			if err := child.Run(); err != nil {
				t.Error(err)
			}
		}
	})
	return starting, wg.Wait
}

// A starting child must not keep a closed file locked. Simulated time makes lockWait expire immediately, so Open cannot
// hide a leaked lock by waiting.
func TestOpenWhileProcessesStart(t *testing.T) {
	dir := t.TempDir()
	starting, wait := startProcesses(t)
	defer wait()
	synctest.Test(t, func(t *testing.T) {
		for i := 0; i < 2000 && starting.Err() == nil; i++ {
			s, err := Open(dir, fileName, false, unwrapped)
			if err != nil {
				t.Fatal(err)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}
