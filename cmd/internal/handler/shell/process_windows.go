package shell

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

func shellCommand(line string) *exec.Cmd {
	cmd := exec.Command("cmd")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		// cmd.exe does not undo the quoting of package exec. With /S it removes only the outer quotes.
		CmdLine: `cmd /S /C "` + line + `"`,
		// Start the command suspended, so that it cannot create a process before it is in the job object. Use a new
		// process group, which ignores Ctrl-C at the console, so that the agent's --grace applies.
		CreationFlags: windows.CREATE_SUSPENDED | windows.CREATE_NEW_PROCESS_GROUP,
	}
	return cmd
}

// process is a started command with its job object, which is killed if this process exits.
type process struct {
	cmd *exec.Cmd
	job windows.Handle
}

func start(cmd *exec.Cmd) (*process, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, fmt.Errorf("create a job object: %w", err)
	}
	p := &process{cmd, job}
	if err := cmd.Start(); err != nil {
		p.release()
		return nil, err
	}
	if err := resumeIn(job, cmd.Process.Pid); err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		p.release()
		return nil, fmt.Errorf("put the command into a job object: %w", err)
	}
	return p, nil
}

// KillAll does nothing, since the job objects end with this process.
func KillAll() {}

func (p *process) wait() error { return p.cmd.Wait() }

func (p *process) terminate() { _ = windows.TerminateJobObject(p.job, 1) }

// release closes the job. As on Unix, background processes of the command keep running.
func (p *process) release() {
	_ = limitJob(p.job, 0)
	_ = windows.CloseHandle(p.job)
}

// ntResumeProcess is used because ResumeThread needs a thread handle, which package os has closed.
var ntResumeProcess = windows.NewLazySystemDLL("ntdll.dll").NewProc("NtResumeProcess")

func resumeIn(job windows.Handle, pid int) error {
	process, err := windows.OpenProcess(windows.PROCESS_SET_QUOTA|windows.PROCESS_TERMINATE|windows.PROCESS_SUSPEND_RESUME, false, uint32(pid))
	if err != nil {
		return err
	}
	defer windows.CloseHandle(process)
	err = errors.Join(limitJob(job, windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE), windows.AssignProcessToJobObject(job, process), ntResumeProcess.Find())
	if err != nil {
		return err
	}
	if status, _, _ := ntResumeProcess.Call(uintptr(process)); status != 0 {
		return windows.NTStatus(status)
	}
	return nil
}

func limitJob(job windows.Handle, flags uint32) error {
	limits := new(windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION)
	limits.BasicLimitInformation.LimitFlags = flags
	var pinned runtime.Pinner // the call takes the address as a uintptr
	pinned.Pin(limits)
	defer pinned.Unpin()
	_, err := windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(limits)), uint32(unsafe.Sizeof(*limits)))
	return err
}
