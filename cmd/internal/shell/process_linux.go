package shell

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// endWithParent has the kernel kill a command when this process is gone, however it ended.
// The programs that the command has started are not killed.
func endWithParent(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }

// needShell are programs that would behave differently in the shell's place. For most, a shell runs its
// own code. setsid, as the leader of a process group, would fork and report success at once.
var needShell = []string{"echo", "printf", "test", "true", "false", "pwd", "kill", "time", "setsid"}

// withoutShell makes the shell replace itself by the program, if line runs only one. endWithParent then
// kills that program, where it would kill a shell that waits for it.
func withoutShell(line string) string {
	word := firstWord.FindStringSubmatch(line)
	if word == nil || !singleProgram.MatchString(line) || strings.Fields(line)[0] == "exec" {
		return line
	}
	if slices.Contains(needShell, filepath.Base(word[1])) || lacksProgram(line) {
		return line
	}
	return "exec " + line
}

// processTable is the latest reading of /proc. Commands that are stopped together share one.
var processTable struct {
	sync.Mutex
	began time.Time
	alive map[int]bool // by process group: whether a member has not exited
}

// onlyZombies reports whether all members of a process group have exited. In a container whose
// first process collects no orphans, they stay in their group for ever.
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
		// The fields after the name, which may contain anything, are state, parent and group.
		fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
		if len(fields) < 3 {
			continue
		}
		group, _ := strconv.Atoi(string(fields[2]))
		alive[group] = alive[group] || string(fields[0]) != "Z"
	}
	return alive
}
