//go:build integration && linux

package netns

import (
	"crypto/rand"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"
)

// A laptop is a group worker and is receiving a large file from another laptop. During the transfer it sleeps, one of
// the two servers dies, and it wakes with a new address.
func TestLaptopSleepsDuringAFile(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 6)
	laptop, nat := w.behindNAT("edge")
	laptop2, _ := w.behindNAT("edge2")
	hub, hub2 := w.hubs()
	edge, edge2 := laptop.start("--join", seed), laptop2.start("--join", seed)
	meet(hub, hub2, edge, edge2)
	edge2.mustEcho("@at-edge", "job before", "--wait")

	// The router admits only a quarter of the file, so the laptop sleeps mid-transfer.
	content := make([]byte, 200<<20)
	rand.Read(content)
	writeFile(t, filepath.Join(edge2.dir, "large"), string(content))
	nat.iptables("-I FORWARD -o to-edge -m connbytes --connbytes %d --connbytes-dir reply --connbytes-mode bytes -j DROP", len(content)/4)
	cp := edge2.Parley("cp", "--retry", "2m", "large", "edge:")
	cp.Until("a part of the file has arrived", func() bool { return bytesBelow(filepath.Join(edge.dir, "files")) > 1<<20 })

	edge.Signal(syscall.SIGSTOP)
	nat.iptables("-R FORWARD 1 -j DROP")
	edge2.WaitStatus("failed", "edge")
	hub.Kill()
	laptop.renumber("192.168.1.9", nat)
	nat.renumber("10.77.11.9", w.router)
	nat.iptables("-D FORWARD 1")
	edge.Signal(syscall.SIGCONT)

	cp.End(0)
	if readFile(t, filepath.Join(edge.dir, "files", "large")) != string(content) {
		t.Fatal("the received file differs from the original")
	}
	edge2.mustEcho("@at-edge", "job after", "--wait")
	bothWays(edge, hub2)
}

func bytesBelow(dir string) (total int64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil // the file was renamed during the walk
		}
		if info, err := entry.Info(); err == nil {
			total += info.Size()
		}
		return nil
	})
	return total
}
