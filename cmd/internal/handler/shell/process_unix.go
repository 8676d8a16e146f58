//go:build unix

package shell

import (
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// shellCommand has a process group of its own, so that all of the command can be signalled, and
// Ctrl-C at a terminal reaches only this process.
func shellCommand(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", line)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	endWithParent(cmd.SysProcAttr)
	return cmd
}

// process is a started command with its process group.
type process struct{ cmd *exec.Cmd }

// running has each *process from start to release as a key.
var running sync.Map

func start(cmd *exec.Cmd) (*process, error) {
	if err := startChild(cmd); err != nil {
		return nil, err
	}
	p := &process{cmd}
	running.Store(p, nil)
	return p, nil
}

// KillAll kills the running commands with their process groups, before this process exits without waiting for them.
func KillAll() {
	for p := range running.Range {
		_ = syscall.Kill(-p.(*process).cmd.Process.Pid, syscall.SIGKILL)
	}
}

func (p *process) wait() error { return waitChild(p.cmd) }

func (p *process) release() { running.Delete(p) }

// terminate ends the process group. It waits for the whole group, since the shell exits at SIGTERM
// while the program that it started still cleans up.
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
