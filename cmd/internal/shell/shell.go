// Package shell runs command lines with the system's shell, and ends them with all that they started.
package shell

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"time"
)

// MaxText is how much of what a command writes to standard error becomes the
// error's text, in bytes.
const MaxText = 1024

// StartError says why a command was not started, so that it has not seen its message.
type StartError struct{ Err error }

func (e *StartError) Error() string { return e.Err.Error() }

func (e *StartError) Unwrap() error { return e.Err }

// SingleProgram matches a command line that runs one program and nothing else. If that program
// is missing, nothing has run. In other lines, something may have run before the missing one.
var SingleProgram = regexp.MustCompile("^[^;&|()`\n]*$")

// isAbsent reports whether there is no program of that name or path.
func isAbsent(program string) bool {
	_, err := exec.LookPath(program)
	return errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist)
}

// IsCannotExecute reports whether a shell has ended as it does when it cannot execute a program.
func IsCannotExecute(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && (exit.ExitCode() == 126 || exit.ExitCode() == 127)
}

// Output runs a shell command with body on its standard input and env in its
// environment. Its standard output is the answer, which is never nil and has at most
// limit bytes; what it writes to standard error is part of the error.
func Output(ctx context.Context, command string, body []byte, limit int, env ...string) ([]byte, error) {
	out := &bounded{buf: *bytes.NewBuffer([]byte{}), limit: limit}
	text := &bounded{limit: MaxText, cut: true}
	cmd := Command(ctx, command)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdin = bytes.NewReader(body)
	cmd.Stdout, cmd.Stderr = out, text
	cmd.WaitDelay = time.Second // for grandchildren that keep the pipes
	// Linux ends the command with the thread that started it (see endWithUs), so that
	// thread is kept until the command has ended. It would wait for it in any case.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	err := Run(cmd)
	switch {
	case cmd.Process == nil:
		return nil, &StartError{err}
	case errors.As(err, new(*StartError)):
		return nil, err
	case ctx.Err() != nil:
		return nil, fmt.Errorf("the command was stopped: %w", context.Cause(ctx))
	case out.over:
		return nil, fmt.Errorf("the reply is over the limit of %d bytes", limit)
	case err != nil && !errors.Is(err, exec.ErrWaitDelay):
		if s := strings.TrimSpace(text.buf.String()); s != "" {
			err = fmt.Errorf("%s (%w)", s, err)
		}
		return nil, err
	}
	return out.buf.Bytes(), nil
}

// bounded is a buffer with a limit. Writes beyond it fail, or are discarded if cut is set.
type bounded struct {
	buf   bytes.Buffer
	limit int
	cut   bool
	over  bool
}

func (b *bounded) Write(p []byte) (int, error) {
	room := b.limit - b.buf.Len()
	if len(p) <= room {
		return b.buf.Write(p)
	}
	b.over = true
	b.buf.Write(p[:room])
	if b.cut {
		return len(p), nil
	}
	return room, errors.New("too much output")
}
