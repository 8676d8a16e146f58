package shell

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// Command is a command line for cmd.exe. Run must run it.
func Command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "cmd")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		// cmd.exe does not undo the quoting of package exec. With /S it removes only the outer quotes.
		CmdLine: `cmd /S /C "` + line + `"`,
		// It must not start a program before it is in its job.
		CreationFlags: windows.CREATE_SUSPENDED,
	}
	return cmd
}

// Run is cmd.Run for a command of Command. The command and the programs that it starts end when
// its context does, or when this process ends first. Afterwards cmd.Cancel ends those that are left.
func Run(cmd *exec.Cmd) error {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return fmt.Errorf("create a job object: %w", err)
	}
	runtime.AddCleanup(cmd, func(job windows.Handle) { _ = windows.CloseHandle(job) }, job)
	cmd.Cancel = func() error {
		defer runtime.KeepAlive(cmd)
		err := cmd.Process.Kill() // it may not be in the job yet
		_ = windows.TerminateJobObject(job, 1)
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if err := resumeIn(job, cmd.Process.Pid); err != nil {
		_ = cmd.Cancel()
		_ = cmd.Wait()
		return &StartError{fmt.Errorf("put the command into a job object: %w", err)}
	}
	err = cmd.Wait()
	_ = limitJob(job, 0) // as on Unix, a program that the command left in the background runs on
	runtime.KeepAlive(cmd)
	return err
}

// ntResumeProcess takes a process, where ResumeThread needs a handle that package os has closed.
var ntResumeProcess = windows.NewLazySystemDLL("ntdll.dll").NewProc("NtResumeProcess")

// resumeIn puts a suspended process into job and lets it run.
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
	var pinned runtime.Pinner // the call takes the address as a number
	pinned.Pin(limits)
	defer pinned.Unpin()
	_, err := windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(limits)), uint32(unsafe.Sizeof(*limits)))
	return err
}
