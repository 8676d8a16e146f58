//go:build integration && linux

package netns

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// diskSize is large enough for the results of a whole run, which may take up less than half of it.
func diskSize() int64 { return int64(testwait.Size(128, 384)) << 20 }

// mountDisk puts the data directory on a file system that the test can fill.
func (m *jobMachine) mountDisk() {
	dir := m.dataPath("")
	m.must(os.Mkdir(dir, 0o700))
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("mode=700,size=", diskSize())); err != nil {
		m.t.Skipf("cannot mount a tmpfs: %v", err)
	}
	m.t.Cleanup(func() { m.must(syscall.Unmount(dir, syscall.MNT_DETACH)) })
}

// fillDisk occupies the remaining space until free is called.
func (m *jobMachine) fillDisk() (free func()) {
	filler := m.dataPath("filler")
	if err := os.WriteFile(filler, make([]byte, diskSize()), 0o600); !errors.Is(err, syscall.ENOSPC) {
		m.t.Fatalf("the disk of %s is not full: %v", m.name, err)
	}
	return func() { m.must(os.Remove(filler)) }
}

// limitDisk shrinks the file system to leave at most free bytes, until restore is called.
func (m *jobMachine) limitDisk(free int64) (restore func()) {
	resize := func(size int64) {
		m.must(syscall.Mount("", m.dataPath(""), "", syscall.MS_REMOUNT, fmt.Sprint("size=", size)))
	}
	var fs syscall.Statfs_t
	m.must(syscall.Statfs(m.dataPath(""), &fs))
	resize(min(int64(fs.Blocks-fs.Bfree)*int64(fs.Bsize)+free, diskSize()))
	return func() { resize(diskSize()) }
}

// slowDisk delays every sync of the running agent until restore is called. It returns after the first delayed sync.
func (m *jobMachine) slowDisk(delay time.Duration) (restore func()) {
	const syncs = "fsync,fdatasync"
	tracer := harness.Launch(m.t, exec.Command("strace", "-qq", "-f", "-e", "signal=none", "-e", "trace="+syncs,
		"-e", fmt.Sprintf("inject=%s:delay_enter=%d", syncs, delay.Microseconds()), "-p", fmt.Sprint(m.agent.PID())))
	tracer.Until("it has delayed a sync", func() bool { return strings.Contains(tracer.Err(), "DELAYED") })
	return func() {
		tracer.Interrupt()
		tracer.Wait()
	}
}

// corrupt returns a function that flips one bit in a file of a stopped server.
func corrupt(file string) func(*jobMachine) {
	return editReplica(file, func(content []byte, offset int) []byte {
		content[offset] ^= 1
		return content
	})
}

// truncate returns a function that cuts off the end of a file of a stopped server.
func truncate(file string) func(*jobMachine) {
	return editReplica(file, func(content []byte, offset int) []byte { return content[:offset] })
}

// editReplica overwrites the file in place, so that the server cannot mistake it for a restored copy.
func editReplica(file string, edit func(content []byte, offset int) []byte) func(*jobMachine) {
	return func(m *jobMachine) {
		path := m.dataPath("shared-outbox/replica/" + file)
		content, err := os.ReadFile(path)
		m.must(err)
		used := len(bytes.TrimRight(content, "\x00"))
		offset := m.random.IntN(used)
		m.t.Logf("damaging the %s of %s at byte %d of %d", file, m.name, offset, used)
		m.must(os.WriteFile(path, edit(content, offset), 0o600))
	}
}
