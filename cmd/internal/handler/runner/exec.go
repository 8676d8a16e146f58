package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// spawner is an executor that starts a process for each message. It stops if the shell cannot execute the program,
// but lets running processes finish.
type spawner struct {
	line string
	env  []string
	log  func(line string)

	life context.Context
	stop context.CancelCauseFunc
}

func newSpawner(line string, env []string, log func(string)) *spawner {
	s := &spawner{line: line, env: env, log: log}
	s.life, s.stop = context.WithCancelCause(context.Background())
	return s
}

func (s *spawner) awaitReady(context.Context) bool { return true }
func (s *spawner) stopped() <-chan struct{}        { return s.life.Done() }
func (s *spawner) retire()                         {}

func (s *spawner) close() exitInfo {
	err := context.Cause(s.life)
	if over, ok := err.(jobStopError); ok {
		return exitInfo{used: true, job: over.job, err: over.error}
	}
	return exitInfo{used: true, err: err}
}

// jobStopError reports that a spawner stopped, possibly because of one message.
type jobStopError struct {
	error
	job string // the storedID of that message
}

func (s *spawner) run(ctx context.Context, m job) (reply []byte, err error) {
	if err := checkHeaderVariables(m.Headers); err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer context.AfterFunc(m.sender, func() { stop(errNobodyWaits) })()
	var stdout shell.Tail
	stderr := newLogWriter(s.log)
	command := shell.Command{
		Line: s.line, Env: slices.Concat(variables(m.Message), s.env), Body: m.Body,
		Stdout: &stdout, Stderr: stderr, LateStderr: newLogWriter(s.log),
	}
	if m.Kind == api.KindRequest || m.WantsResult {
		reply, err = command.OutputIfSmall(ctx, api.MaxMessage)
	} else {
		err = command.Explain(ctx)
	}
	stderr.flush()
	if err == nil {
		return reply, nil
	}
	if dropped, ok := errors.AsType[*shell.OutputDroppedError](err); ok && dropped.Err == nil {
		return nil, noResultError{err}
	}

	// Log standard output too, because many programs explain their failures there.
	for line := range strings.Lines(stdout.String()) {
		s.log(strings.TrimRight(line, "\r\n"))
	}
	start, unstarted := errors.AsType[*shell.StartError](err)
	switch {
	case unstarted && start.Missing:
		s.stop(err)
		return nil, errUnseen
	case !unstarted && shell.CannotExecute(err):
		s.stop(jobStopError{err, m.storedID()}) // the message still fails: earlier lines of a script may have run
	case shell.ExitCode(err) == exitNotNow:
		return reply, &exitError{text: err.Error(), code: exitNotNow, delay: delayIn(stdout.String())}
	case !unstarted && (ctx.Err() != nil || shell.WasKilled(err)):
		return reply, unreportedError{err}
	}
	return reply, err
}

var variableName = strings.NewReplacer("-", "_", ".", "_")

func headerVariable(name string) string {
	return "PARLEY_HEADER_" + variableName.Replace(strings.ToUpper(name))
}

// checkHeaderVariables returns an error if one header would overwrite the variable of another.
func checkHeaderVariables(h codec.Headers) error {
	names := make(map[string]string)
	for name := range h.All() {
		variable := headerVariable(name)
		if other, taken := names[variable]; taken {
			return fmt.Errorf("the command was not run, because the headers %s and %s would both set %s; rename one of them", other, name, variable)
		}
		names[variable] = name
	}
	return nil
}

func variables(m api.Message) []string {
	proven := ""
	if m.Proven {
		proven = "yes"
	}
	attempt := ""
	if m.Attempt > 0 {
		attempt = strconv.Itoa(m.Attempt)
	}
	env := []string{
		"PARLEY_FROM=" + m.From, "PARLEY_PROVEN=" + proven, "PARLEY_REMOTE=" + m.Remote, "PARLEY_TO=" + m.Group,
		"PARLEY_TOPIC=" + m.Topic, "PARLEY_ID=" + m.ID, "PARLEY_KIND=" + m.Kind,
		"PARLEY_JOB_ID=" + m.JobID, "PARLEY_ATTEMPT=" + attempt,
	}
	for name, value := range m.Headers.All() {
		env = append(env, headerVariable(name)+"="+value)
	}
	return env
}
