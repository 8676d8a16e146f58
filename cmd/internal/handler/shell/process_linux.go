package shell

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// endWithParent makes the kernel kill the command when this process dies. The command's own children are not killed.
func endWithParent(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }

// resizePipe tries to make an empty pipe hold size bytes. The kernel refuses if the user's pipes already use too much
// memory.
func resizePipe(pipe, size int) {
	const largest = 1 << 20 // the default of fs.pipe-max-size, which the kernel does not enforce for root
	_, _ = unix.FcntlInt(uintptr(pipe), unix.F_SETPIPE_SZ, min(size, largest))
}

// processTable caches the latest scan of /proc, so that commands that are stopped together share one scan.
var processTable struct {
	sync.Mutex
	began time.Time
	alive map[int]bool // by process group: whether any member is still running
}

// onlyZombies reports whether all members of a process group have exited. In a container whose init process does not
// reap orphans, zombies stay in their group forever.
func onlyZombies(group int) bool {
	asked := time.Now()
	processTable.Lock()
	defer processTable.Unlock()
	if !processTable.began.After(asked) {
		processTable.began = time.Now()
		processTable.alive = readGroups()
	}
	alive, found := processTable.alive[group]
	return found && !alive
}

func readGroups() (alive map[int]bool) {
	alive = make(map[int]bool)
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		stat, _ := os.ReadFile(file)
		// Skip the process name, which may contain any character. The next fields are state, parent and group.
		fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
		if len(fields) < 3 {
			continue
		}
		group, _ := strconv.Atoi(string(fields[2]))
		alive[group] = alive[group] || string(fields[0]) != "Z"
	}
	return alive
}
