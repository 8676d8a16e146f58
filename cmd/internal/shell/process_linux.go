package shell

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// endWithParent has the kernel kill a command when this process is gone, however it ended.
// The programs that the command has started are not killed.
func endWithParent(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }

// onlyZombies reports whether all members of a process group have exited. In a container whose
// first process collects no orphans, they stay in their group for ever.
func onlyZombies(group int) bool {
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	found := false
	for _, file := range files {
		stat, _ := os.ReadFile(file)
		// The fields after the name, which may contain anything, are state, parent and group.
		fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
		if len(fields) < 3 || string(fields[2]) != strconv.Itoa(group) {
			continue
		}
		if string(fields[0]) != "Z" {
			return false
		}
		found = true
	}
	return found
}
