//go:build unix

package shell

import (
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// shellCommand returns a command that runs line in a new process group. All its processes can then be signaled
// together, and Ctrl-C at a terminal reaches only this process.
func shellCommand(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", line)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	endWithParent(cmd.SysProcAttr)
	return cmd
}

type process struct{ cmd *exec.Cmd }

// running is the set of processes that have been started and not yet released.
var running sync.Map

func start(cmd *exec.Cmd) (*process, error) {
	if err := startChild(cmd); err != nil {
		return nil, err
	}
	p := &process{cmd}
	running.Store(p, nil)
	return p, nil
}

func KillAll() {
	for p := range running.Range {
		_ = syscall.Kill(-p.(*process).cmd.Process.Pid, syscall.SIGKILL)
	}
}

func (p *process) wait() error { return waitChild(p.cmd) }

func (p *process) release() { running.Delete(p) }

// terminate stops the process group. It waits for the whole group, because the shell exits on SIGTERM while its child
// may still be cleaning up.
func (p *process) terminate() {
	group := p.cmd.Process.Pid
	if syscall.Kill(-group, syscall.SIGTERM) != nil {
		return
	}
	_ = syscall.Kill(-group, syscall.SIGCONT) // a stopped process does not act on SIGTERM
	deadline := time.Now().Add(KillAfter)
	pause := await.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for time.Now().Before(deadline) {
		time.Sleep(pause.Next())
		if syscall.Kill(-group, 0) != nil {
			return
		}
		if onlyZombies(group) {
			break
		}
	}
	_ = syscall.Kill(-group, syscall.SIGKILL)
}
