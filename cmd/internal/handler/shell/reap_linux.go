package shell

import (
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// children are the processes that package exec waits for. The reaper leaves them
// alone, or their exit codes would be lost.
var children = struct {
	starting sync.RWMutex // read-locked from a fork until its pid is in pids
	pids     sync.Map
	ended    chan os.Signal
}{ended: make(chan os.Signal, 1)}

// startChild is cmd.Start. waitChild must follow if it succeeds.
func startChild(cmd *exec.Cmd) error {
	children.starting.RLock()
	defer children.starting.RUnlock()
	if err := cmd.Start(); err != nil {
		return err
	}
	children.pids.Store(cmd.Process.Pid, cmd)
	return nil
}

func waitChild(cmd *exec.Cmd) error {
	err := cmd.Wait()
	children.pids.CompareAndDelete(cmd.Process.Pid, cmd)
	select {
	case children.ended <- unix.SIGCHLD: // orphans may have been hidden behind this child
	default:
	}
	return err
}

// ReapOrphans makes the first process of a container collect the orphans that it
// inherits, which would otherwise stay zombies.
func ReapOrphans() {
	if os.Getpid() != 1 {
		return
	}
	signal.Notify(children.ended, unix.SIGCHLD)
	go func() { // runs as long as the process
		for {
			if !reapOrphan() {
				<-children.ended
			}
		}
	}()
}

// reapOrphan collects the first zombie if it is an orphan, and reports whether it did.
func reapOrphan() bool {
	children.starting.Lock()
	defer children.starting.Unlock()
	var info unix.Siginfo
	if unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		return false
	}
	// Siginfo hides the union that begins with the pid. It follows three ints, aligned as a pointer.
	pid := int((*struct {
		_   [3]int32
		_   [0]uintptr
		pid int32
	})(unsafe.Pointer(&info)).pid)
	if _, ours := children.pids.Load(pid); ours || pid == 0 {
		return false
	}
	_, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
	return err == nil
}
