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
	"strings"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/auth/redact"
)

// KillAfter is how long a command has to exit after SIGTERM.
const KillAfter = 5 * time.Second

// StopTime is how long stopping a command can take, if its background processes keep its input open.
const StopTime = KillAfter + waitDelay

const waitDelay = time.Second

type Command struct {
	Line string
	Env  []string // added to this process's environment, except for its secrets and its memory limit

	// Body is the standard input, unless Stdin is set.
	Body  []byte
	Stdin *os.File

	// Stdout and Stderr receive the output until Run returns. A nil writer discards it, and write errors are ignored.
	Stdout, Stderr io.Writer

	// LateStderr receives the standard error of background processes after Run has returned. Their standard output is
	// discarded. Both pipes stay open, because writing to a closed pipe would kill those processes.
	LateStderr io.Writer

	// EndChildren stops the processes that the command leaves running when it exits.
	EndChildren bool
}

// StartError means that a command could not be started, so no part of it has run.
type StartError struct {
	Err     error
	Missing bool // the program is absent or cannot be executed, so the next start would fail too
}

func (e *StartError) Error() string { return e.Err.Error() }
func (e *StartError) Unwrap() error { return e.Err }

// Run runs the command and waits for it to exit. If ctx is done first, Run stops the command and returns an error
// that wraps the cause of ctx. Other errors are a *StartError or an *exec.ExitError. On Windows, Run also fails if
// Line expands a variable from Env whose value contains cmd.exe syntax.
func (c Command) Run(ctx context.Context) error {
	if runtime.GOOS == "windows" {
		if err := checkExpansions(c.Line, c.Env); err != nil {
			return err // not a StartError: the message is at fault, so a retry would fail too
		}
	}
	// Check for the program before running the command. A check afterwards could not tell whether the program ran and
	// was then removed.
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

	// Pdeathsig fires when the thread that started the command exits, so keep the thread alive.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := shellCommand(c.Line)
	cmd.Env = append(slices.DeleteFunc(os.Environ(), isWithheld), c.Env...)
	stdin, releaseInput := c.input()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout.writeEnd, stderr.writeEnd
	cmd.WaitDelay = waitDelay // a background process may keep the input open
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

// isWithheld reports whether commands must not inherit an entry of the environment. GOMEMLIMIT is sized for this
// process, and would make a larger Go program collect garbage constantly.
func isWithheld(entry string) bool {
	name, value, _ := strings.Cut(entry, "=")
	return redact.HasInvitation(entry) || redact.IsSecretSetting(name, value) || strings.EqualFold(name, "GOMEMLIMIT")
}

// input returns the standard input, and a function to call once the command has started. The body is written to the
// pipe in advance. Otherwise, if this process died during the write, the command would mistake a truncated body for a
// complete one.
func (c Command) input() (stdin io.Reader, release func()) {
	if c.Stdin != nil {
		return c.Stdin, func() {}
	}
	pipe, err := filledPipe(c.Body)
	if err != nil {
		// The body does not fit in a pipe, so it is written while the command reads. A temporary file is not an
		// option: some programs require a pipe, and opening /dev/stdin would rewind a file.
		return bytes.NewReader(c.Body), func() {}
	}
	return pipe, func() { _ = pipe.Close() }
}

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

// ExitCode returns the exit code of a command that exited on its own, or -1 for any other error.
func ExitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return -1
}

// ExitStatus is like ExitCode, but returns 128 plus the signal number for a killed command, as a shell does.
func ExitStatus(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			return 128 + int(status.Signal())
		}
	}
	return ExitCode(err)
}

// CannotExecute reports whether the shell's exit code means that it could not execute a program.
func CannotExecute(err error) bool { return ExitCode(err) == 126 || ExitCode(err) == 127 }

// WasKilled reports whether a signal has killed the command, or the last program that its shell ran.
func WasKilled(err error) bool {
	const maxSignal = 64
	signal := ExitStatus(err) - 128
	return signal > 0 && signal <= maxSignal
}
