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
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// The pause before a restart doubles from firstPause to longestPause.
const (
	firstPause   = 100 * time.Millisecond
	longestPause = 30 * time.Second
)

// errUnseen says that a message can go elsewhere, since no command has read it.
var errUnseen = errors.New("the command is not running and has not read the message")

// brokenError says why a command cannot handle any message until it is restarted.
type brokenError struct{ error }

// restarter keeps one command in service. While the command cannot run it has no
// listener, so the messages of its groups go to other members.
type restarter struct {
	spec   handlerSpec
	env    []string
	output func(line string)                    // gets a worker's standard error
	serve  func(context.Context, runFunc) error // listens; ends with its context
	failed func(err error, pause time.Duration) // called before each pause
}

// run restarts the command until ctx ends, or serve returns by itself with anything but a *brokenError.
func (s *restarter) run(ctx context.Context) error {
	output := &lineLimiter{emit: s.output}
	defer output.reportDropped()
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		begun := time.Now()
		useful, err := s.attempt(ctx, output.write)
		if !errors.As(err, new(*brokenError)) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		if useful || time.Since(begun) > longestPause {
			pause = firstPause
		}
		s.failed(err, pause)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
	}
}

// attempt serves until the command breaks, and reports whether it has handled a message.
func (s *restarter) attempt(ctx context.Context, output func(line string)) (useful bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := checkCommand(ctx, s.spec.command); err != nil {
		return false, &brokenError{err}
	}
	broken := func(err error) { cancel(&brokenError{err}) }
	run := watchedCommand(s.spec.command, s.env, broken)
	if s.spec.worker {
		w, err := startWorker(s.spec.command, s.env, s.spec.grace, output, broken)
		if err != nil {
			return false, &brokenError{err}
		}
		defer w.stop()
		run = w.run
	}
	var handled atomic.Bool
	err = s.serve(ctx, func(ctx context.Context, m api.Message) ([]byte, error) {
		reply, err := run(ctx, m)
		if err == nil {
			handled.Store(true)
		}
		return reply, err
	})
	if cause, ok := errors.AsType[*brokenError](context.Cause(ctx)); ok && err == nil {
		err = cause
	}
	return handled.Load(), err
}

// watchedCommand is commandFunc that calls broken when the command cannot be executed.
func watchedCommand(command string, env []string, broken func(error)) runFunc {
	run := commandFunc(command, env...)
	return func(ctx context.Context, m api.Message) ([]byte, error) {
		reply, err := run(ctx, m)
		switch {
		case errors.As(err, new(*startError)) && ctx.Err() == nil && !isShortage(err):
			broken(err)
			return nil, errUnseen
		case isCannotExecute(err):
			broken(err) // the message still fails: earlier lines of a script may have run
		}
		return reply, err
	}
}

// isShortage reports whether err is a lack of descriptors, processes or memory, which ends with other commands.
func isShortage(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.ENOMEM)
}

// firstWord matches the program of a command line, if the shell takes it literally.
var firstWord = regexp.MustCompile(`^\s*(?:exec\s+)?([\w./][\w./+-]*)(?:\s*$|\s+[^\s(])`)

// checkCommand finds a syntax error or a missing program without running the command.
func checkCommand(ctx context.Context, command string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	script := `sh -n -c "$LINE"`
	if word := firstWord.FindStringSubmatch(command); word != nil && strings.Contains(word[1], "/") {
		if err := checkProgram(word[1]); err != nil {
			return err
		}
	} else if word != nil {
		script = sprintf(`command -v %s || { echo "%[1]s is not on the PATH" >&2; exit 127; }; %s`, word[1], script)
	}
	_, err := answerOf(ctx, script, nil, api.MaxMessage, "LINE="+command)
	return err
}

// lacksProgram reports whether command begins with a word that is no executable file. It starts no
// shell, so it says that of the shell's builtins too.
func lacksProgram(command string) bool {
	word := firstWord.FindStringSubmatch(command)
	if word == nil {
		return false
	}
	if strings.Contains(word[1], "/") {
		return checkProgram(word[1]) != nil
	}
	_, err := exec.LookPath(word[1])
	return err != nil && !errors.Is(err, exec.ErrDot)
}

func checkProgram(path string) error {
	switch _, err := exec.LookPath(path); {
	case errors.Is(err, fs.ErrNotExist):
		dir, _ := os.Getwd()
		return fmt.Errorf("%s does not exist; the working directory is %s", path, dir)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf(`%s is not executable; run "chmod +x %[1]s"`, path)
	case err != nil:
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return nil // a binary need not be readable
	}
	defer f.Close()
	head := make([]byte, 256)
	n, _ := f.Read(head)
	if line, _, _ := bytes.Cut(head[:n], []byte("\n")); bytes.HasPrefix(line, []byte("#!")) && bytes.HasSuffix(line, []byte("\r")) {
		return fmt.Errorf("%s has CRLF line ends, so its interpreter is not found; save it with LF", path)
	}
	return nil
}
