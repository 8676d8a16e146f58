package outbox

import (
	"context"
	"os"
	"os/exec"
	"sync"
	"testing"
	"testing/synctest"
)

// A child shares its parent's file locks from fork to exec. In simulated time lockWait does not outlast that.
func TestOpenWhileProcessesStart(t *testing.T) {
	dir := t.TempDir()
	starting, done := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		defer done()
		for range 10 {
			if err := exec.Command(os.Args[0], "-test.run=^$").Run(); err != nil {
				t.Error(err)
			}
		}
	})
	synctest.Test(t, func(t *testing.T) {
		for i := 0; i < 2000 && starting.Err() == nil; i++ {
			s, err := openStore(dir, inboxFileName, false)
			if err != nil {
				t.Fatal(err)
			}
			if err := s.close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}
