package runner

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Script is a command that the caller runs directly rather than for a message. It is stopped and logged in the same
// way as a handler's command.
type Script struct {
	Line    string
	Env     []string      // added to the environment of this process
	Timeout time.Duration // limit for one run; 0 means none

	Log    func(line string) // receives standard error; may be called concurrently
	Stdout io.Writer         // if nil, standard output goes to Log too

	setup  sync.Once
	output lineLimiter // shared by all runs
}

// Run runs the script with input on its standard input, which the script need not read. It stops the script if ctx is
// cancelled or the timeout expires. The error of a script that fails includes the end of its standard error.
func (s *Script) Run(ctx context.Context, input []byte) error {
	if s.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, s.Timeout, fmt.Errorf("it exceeded its timeout of %s", display.Duration(s.Timeout)))
		defer cancel()
	}
	s.setup.Do(func() { s.output.emit = s.Log })
	log := &s.output
	defer log.reportDropped()
	stdout, stderr := newLogWriter(log.write), newLogWriter(log.write)
	defer stderr.flush()
	defer stdout.flush()
	command := shell.Command{Line: s.Line, Env: s.Env, Body: input, Stdout: s.Stdout, Stderr: stderr, LateStderr: newLogWriter(log.write)}
	if s.Stdout == nil {
		command.Stdout = stdout
	}
	return command.Explain(ctx)
}

func Backoff() await.Backoff { return await.Backoff{Min: minBackoff, Max: maxBackoff} }
