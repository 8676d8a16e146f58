package shell

import (
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// children tracks the processes that package exec waits for. The reaper must skip them, or their exit codes would be
// lost.
var children = struct {
	starting sync.RWMutex // read-locked from a fork until its pid is in pids
	pids     sync.Map
	ended    chan os.Signal
}{ended: make(chan os.Signal, 1)}

// startChild calls cmd.Start. If it succeeds, the caller must call waitChild.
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
	case children.ended <- unix.SIGCHLD: // wake the reaper, because this child may have hidden an orphan from waitid
	default:
	}
	return err
}

// ReapOrphans starts reaping orphaned processes if this process is PID 1, as in a container. They would otherwise
// remain zombies.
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

func reapOrphan() bool {
	children.starting.Lock()
	defer children.starting.Unlock()
	var info unix.Siginfo
	if unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		return false
	}
	// unix.Siginfo does not expose the PID. It follows three ints, at pointer alignment.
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
