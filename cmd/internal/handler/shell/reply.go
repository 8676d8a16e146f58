package shell

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Output runs a command line with input on its standard input. It returns the standard output,
// which is not nil and has at most limit bytes. An error includes the end of standard error.
func Output(ctx context.Context, line string, input []byte, limit int, env ...string) ([]byte, error) {
	return Command{Line: line, Env: env, Body: input}.Output(ctx, limit)
}

// Output is like Explain, but also returns the standard output, even if the command fails. On success the output is not
// nil. A command that writes more than limit bytes is stopped, and its output is discarded.
func (c Command) Output(ctx context.Context, limit int) ([]byte, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	out := &limitedBuffer{bytes: []byte{}, limit: limit, stop: stop}
	c.Stdout = tee(out, c.Stdout)
	err := c.Explain(ctx)
	if out.err != nil {
		return nil, out.err
	}
	return out.bytes, err
}

// OutputDroppedError means that a command ran to completion but its output was too large to return.
type OutputDroppedError struct {
	Limit int   // in bytes
	Err   error // why the command failed; nil if it succeeded
}

func (e *OutputDroppedError) Error() string {
	dropped := fmt.Sprintf("the output exceeds the limit of %d bytes, so it was dropped", e.Limit)
	if e.Err == nil {
		return wiretext.OnlyOutputFailed + dropped
	}
	return fmt.Sprintf("%v; %s", e.Err, dropped)
}

func (e *OutputDroppedError) Unwrap() error { return e.Err }

// OutputIfSmall is like Output, but lets a command finish when it writes more than limit bytes. The error is then an
// [*OutputDroppedError].
func (c Command) OutputIfSmall(ctx context.Context, limit int) ([]byte, error) {
	out := &limitedBuffer{bytes: []byte{}, limit: limit, stop: func(error) {}}
	c.Stdout = tee(out, c.Stdout)
	err := c.Explain(ctx)
	if out.err != nil {
		return nil, &OutputDroppedError{Limit: limit, Err: err}
	}
	return out.bytes, err
}

// Explain is like Run, but includes the end of standard error in the error of a failed command.
func (c Command) Explain(ctx context.Context) error {
	var stderr Tail
	c.Stderr = tee(&stderr, c.Stderr)
	err := c.Run(ctx)
	if errors.As(err, new(*exec.ExitError)) && !errors.As(err, new(*StartError)) && stderr.String() != "" {
		return fmt.Errorf("%s (%w)", &stderr, err)
	}
	return err
}

func tee(first, optional io.Writer) io.Writer {
	if optional == nil {
		return first
	}
	return io.MultiWriter(first, optional)
}

type limitedBuffer struct {
	bytes []byte
	limit int
	stop  context.CancelCauseFunc
	err   error
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	switch {
	case b.err != nil:
	case len(b.bytes)+len(p) > b.limit:
		b.err = fmt.Errorf("the output exceeds the limit of %d bytes", b.limit)
		b.stop(b.err)
	default:
		b.bytes = append(b.bytes, p...)
	}
	return len(p), nil
}

const TailBytes = 1024

// Tail is a writer that keeps only the end of its input, where programs usually state the cause of a failure. The
// zero value is ready to use.
type Tail struct {
	bytes []byte
	cut   bool
}

func (t *Tail) Write(p []byte) (int, error) {
	t.cut = t.cut || len(t.bytes)+len(p) > TailBytes
	t.bytes = append(t.bytes, p[max(len(p)-TailBytes, 0):]...)
	t.bytes = t.bytes[max(len(t.bytes)-TailBytes, 0):]
	return len(p), nil
}

// String returns the kept text as valid UTF-8. Truncated text starts with "…", followed by a whole line if possible.
func (t *Tail) String() string {
	text := strings.TrimSpace(strings.ToValidUTF8(string(t.bytes), "\uFFFD"))
	if !t.cut {
		return text
	}
	if _, wholeLines, ok := strings.Cut(text, "\n"); ok && len(wholeLines) > TailBytes/4 {
		text = wholeLines
	}
	return "…" + text
}
