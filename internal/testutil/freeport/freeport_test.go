package freeport

import (
	"context"
	"net"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"
)

// A child process holds its parent's sockets between fork and exec. It must not keep Addr's probe socket, and thus the
// port, in use.
func TestPortIsFreeWhileProcessesStart(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux keeps forks away from the probe")
	}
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
	for i := 0; i < 500 && starting.Err() == nil; i++ {
		p, err := net.ListenPacket("udp", Addr(t))
		if err != nil {
			t.Fatal(err)
		}
		_ = p.Close()
	}
}

func TestBlocksShareNoPort(t *testing.T) {
	owners := make(map[string]*block)
	for range 2 {
		b, err := claimBlock()
		if err != nil {
			t.Fatal(err)
		}
		defer b.claim.Close()
		for range blockSize + 1 {
			addr, err := b.next()
			if owner := owners[addr]; err != nil || owner != nil && owner != b {
				t.Fatalf("%q is given out by two blocks, or %v", addr, err)
			}
			owners[addr] = b
		}
	}
}
