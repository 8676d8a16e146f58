package cli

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
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

var errNobodyWaits = errors.New("nobody waits for the answer any more")

// maxText is how much of what a command writes to standard error becomes the
// error's text, in bytes.
const maxText = 1024

// commandFunc returns a function that runs command once for each message.
func commandFunc(command string, env ...string) runFunc {
	return func(ctx context.Context, m api.Message) ([]byte, error) {
		proven := ""
		if m.Proven {
			proven = "yes"
		}
		// A program that is there now may run, and be removed before it fails.
		doomed := singleProgram.MatchString(command) && lacksProgram(command)
		reply, err := answerOf(ctx, command, m.Body, api.MaxMessage, slices.Concat([]string{
			"PARLEY_FROM=" + m.From, "PARLEY_PROVEN=" + proven, "PARLEY_REMOTE=" + m.Remote, "PARLEY_TO=" + m.Group,
			"PARLEY_TOPIC=" + m.Topic, "PARLEY_ID=" + m.ID, "PARLEY_KIND=" + m.Kind,
		}, headerVariables(m.Headers), env)...)
		if doomed {
			if missing := whyNotStarted(ctx, command, err); missing != nil {
				return nil, &startError{missing}
			}
		}
		return reply, err
	}
}

// startError says why a command was not started, so that it has not seen its message.
type startError struct{ error }

func (e *startError) Unwrap() error { return e.error }

// singleProgram matches a command line that runs one program and nothing else. If that program
// is missing, nothing has run. In other lines, something may have run before the missing one.
var singleProgram = regexp.MustCompile("^[^;&|()`\n]*$")

// isAbsent reports whether there is no program of that name or path.
func isAbsent(program string) bool {
	_, err := exec.LookPath(program)
	return errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist)
}

// isCannotExecute reports whether a shell has ended as it does when it cannot execute a program.
func isCannotExecute(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && (exit.ExitCode() == 126 || exit.ExitCode() == 127)
}

// answerOf runs a shell command with body on its standard input and env in its
// environment. Its standard output is the answer, which is never nil and has at most
// limit bytes; what it writes to standard error is part of the error.
func answerOf(ctx context.Context, command string, body []byte, limit int, env ...string) ([]byte, error) {
	out := &bounded{buf: *bytes.NewBuffer([]byte{}), limit: limit}
	text := &bounded{limit: maxText, cut: true}
	cmd := shell(ctx, command)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdin = bytes.NewReader(body)
	cmd.Stdout, cmd.Stderr = out, text
	cmd.WaitDelay = time.Second // for grandchildren that keep the pipes
	// Linux ends the command with the thread that started it (see endWithUs), so that
	// thread is kept until the command has ended. It would wait for it in any case.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	err := runChild(cmd)
	switch {
	case cmd.Process == nil:
		return nil, &startError{err}
	case errors.As(err, new(*startError)):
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
