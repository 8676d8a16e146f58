// Package shell runs command lines with sh, or with cmd.exe on Windows. Package runner uses it for handlers.
//
// Stopping a [Command] also stops the processes that it started: they receive SIGTERM, then SIGKILL after
// [KillAfter]. On Windows, they belong to a job object that is terminated immediately. [Check] detects a missing
// program without running the command. All child processes must be started through this package, so that
// [ReapOrphans] can distinguish them from orphans.
package shell

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// KillAfter is the time that a command has to end after SIGTERM.
const KillAfter = 5 * time.Second

// Command is a command line with its environment and standard streams.
type Command struct {
	Line string
	Env  []string // in addition to the environment of this process, without its invitations

	// Body is the standard input, unless Stdin is set.
	Body  []byte
	Stdin *os.File

	// Stdout and Stderr get the output until Run returns; nil discards it. Their errors are ignored.
	Stdout, Stderr io.Writer

	// LateStderr gets what a program that the command left running writes to standard error after
	// Run has returned. Its standard output is discarded. Both are read, or a write would kill it.
	LateStderr io.Writer

	// EndChildren also ends the programs that the command leaves running when it exits.
	EndChildren bool
}

// StartError says why a command was not started. None of it has run.
type StartError struct {
	Err     error
	Missing bool // the program is absent or cannot be executed, so the next start would fail too
}

func (e *StartError) Error() string { return e.Err.Error() }
func (e *StartError) Unwrap() error { return e.Err }

// Run runs the command and waits for it. When ctx ends first, Run ends the command and returns an
// error that wraps the cause of ctx. Other errors are a *StartError or an *exec.ExitError.
// On Windows, Run also fails if Line expands a variable of Env whose value has syntax of cmd.exe.
func (c Command) Run(ctx context.Context) error {
	if runtime.GOOS == "windows" {
		if err := checkExpansions(c.Line, c.Env); err != nil {
			return err // no StartError: the fault is the message's, and no later start would take it
		}
	}
	// A program that exists now may run, and be removed before it fails.
	doomed := singleProgram.MatchString(c.Line) && lacksProgram(c.Line)
	err := c.run(ctx)
	if doomed {
		if missing := whyNotStarted(ctx, c.Line, err); missing != nil {
			return &StartError{Err: missing, Missing: true}
		}
	}
	return err
}

func (c Command) run(ctx context.Context) error {
	stdout, err := newOutput(c.Stdout)
	if err != nil {
		return &StartError{Err: err}
	}
	defer stdout.redirect(nil)
	stderr, err := newOutput(c.Stderr)
	if err != nil {
		stdout.closeWriteEnd()
		return &StartError{Err: err}
	}
	defer stderr.redirect(c.LateStderr)

	// Linux ends the command with the thread that started it, so that thread is kept until then.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := shellCommand(c.Line)
	cmd.Env = append(slices.DeleteFunc(os.Environ(), charter.HasInvitation), c.Env...)
	stdin, releaseInput := c.input()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout.writeEnd, stderr.writeEnd
	cmd.WaitDelay = time.Second // for a program in the background that keeps the input open
	p, err := start(cmd)
	releaseInput()
	stdout.closeWriteEnd()
	stderr.closeWriteEnd()
	if err != nil {
		return &StartError{Err: err}
	}
	defer p.release()

	err = awaitExit(ctx, p, c.EndChildren)
	awaitOutputs(stdout, stderr)
	return err
}

// input returns the standard input, and a function to call after the start. A body is in place
// before then: if this process died while writing it, the command would take a part for the whole.
func (c Command) input() (stdin io.Reader, release func()) {
	if c.Stdin != nil {
		return c.Stdin, func() {}
	}
	pipe, err := filledPipe(c.Body)
	if err != nil {
		// No pipe holds the body, so it is written while the command reads. A file would hold it,
		// but some programs insist on a pipe, and /dev/stdin would reopen a file at its beginning.
		return bytes.NewReader(c.Body), func() {}
	}
	return pipe, func() { _ = pipe.Close() }
}

// awaitExit waits until p exits, or ends it with ctx.
func awaitExit(ctx context.Context, p *process, endChildren bool) error {
	terminated := make(chan struct{})
	keep := context.AfterFunc(ctx, func() {
		defer close(terminated)
		p.terminate()
	})
	err := p.wait()
	if !keep() {
		<-terminated
		return fmt.Errorf("the command was stopped: %w", context.Cause(ctx))
	}
	if endChildren {
		p.terminate()
	}
	if errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	return err
}

// ExitCode returns the exit code of a command that failed by itself, and -1 for any other error.
func ExitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return -1
}

// ExitStatus is ExitCode as a shell reports it: for a command that a signal has killed, it is 128 plus the signal's number.
func ExitStatus(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			return 128 + int(status.Signal())
		}
	}
	return ExitCode(err)
}

// CannotExecute reports whether a shell has ended as it does when it cannot execute a program.
func CannotExecute(err error) bool { return ExitCode(err) == 126 || ExitCode(err) == 127 }

// WasKilled reports whether a signal has killed the command, or the last program that its shell ran.
func WasKilled(err error) bool {
	const maxSignal = 64
	signal := ExitStatus(err) - 128
	return signal > 0 && signal <= maxSignal
}
