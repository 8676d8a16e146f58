package cli

import (
	"cmp"
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/lines"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

const linesHelp = `

With --lines, each line of standard input or --file is sent as a message as soon as it is
read. --timeout applies to each message, and restarts whenever another line finishes. The
command stops at the first failed line unless you pass --keep-going, and reports the failed
lines and the last line sent. The exit code is 0 if all lines succeeded, that of the failure
if all failed in the same way, and 6 otherwise.`

const linesOrderHelp = `
Lines are handled concurrently, and results are printed in input order. Use --parallel 1 to
handle them in order.`

const linesHeading = "One message per line"

// maxLinesKey leaves space in an idempotency key for the line number.
const maxLinesKey = valid.MaxKey - 16

type linesOptions struct {
	enabled   bool
	parallel  int
	keepGoing bool
	fromLine  int

	parallelAlso string // extra help text for --parallel, for a command that also uses it without --lines

	parallelFrom, keepGoingFrom, fromLineFrom command.Source
}

func (o *linesOptions) Flags(f *command.Flags) {
	f.Bool(&o.enabled, "lines", "send each line of the input as a message").Alias("l").Heading(linesHeading).CommandLineOnly()
	f.Int(&o.parallel, "parallel", "keep up to `N` lines in flight; 1 preserves their order (default: as many as can finish well within --timeout)"+o.parallelAlso).
		Alias("p").Heading(linesHeading).Source(&o.parallelFrom)
	f.Bool(&o.keepGoing, "keep-going", "continue after a line fails").Heading(linesHeading).Source(&o.keepGoingFrom)
	f.Int(&o.fromLine, "from-line", "start at line `N`, to resume an earlier run").Default(1).
		Heading(linesHeading).CommandLineOnly().Source(&o.fromLineFrom)
}

func (o *linesOptions) check() error {
	switch {
	case !o.enabled && max(o.parallelFrom, o.keepGoingFrom, o.fromLineFrom) == command.FromFlag:
		return usage("--parallel, --keep-going and --from-line require --lines")
	case !o.enabled:
	case o.parallelFrom.Given() && (o.parallel < 1 || o.parallel > lines.MaxParallel):
		return usage("--parallel is %d; it must be between 1 and %d", o.parallel, lines.MaxParallel)
	case o.fromLine < 1:
		return usage("--from-line is %d; the first line is 1", o.fromLine)
	}
	return nil
}

// sendLines sends a message for each line of the input. bodyAt is the position of the BODY argument, which must be
// absent or "-".
func (o *messageOptions) sendLines(ctx context.Context, c *command.Invocation, kind string, to api.SendOptions, bodyAt int) error {
	d, err := o.emptyMessage(kind, to)
	switch {
	case err != nil:
		return err
	case o.timeout <= 0:
		return usage("--timeout is %v; it must be greater than 0", o.timeout)
	case len(d.Key) > maxLinesKey:
		return usage("--idempotency-key is %d bytes; with --lines the limit is %d, because the line number is appended", len(d.Key), maxLinesKey)
	}
	in, err := o.openLines(c, c.Args[bodyAt:])
	if err != nil {
		return err
	}
	defer in.Close()

	// A closed standard output must not kill the program before it has reported which lines were sent.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	c.BufferOutput()

	report := &linesReport{call: c, message: d, json: o.json, keepGoing: o.lines.keepGoing}
	cfg := lines.Config{
		Message: d, Skip: int64(o.lines.fromLine - 1), Timeout: o.timeout, Parallel: o.lines.parallel, KeepGoing: o.lines.keepGoing,
		Brief: !o.json, Report: report.line, Idle: report.idle,
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		if len(o.Join) > 0 {
			return o.sendLinesAsNode(ctx, c, in, cfg, report)
		}
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		cfg.Deliver, cfg.Open = awaitingSubscriber(a), a.AwaitSession
		report.advise = func(accepted bool) string { return adviseAbout(ctx, a, report.message, accepted) }
		return report.summary(lines.Send(ctx, in, cfg))
	})
}

// sendLinesAsNode sends the lines from a temporary node. --timeout applies separately to joining and to leaving.
func (o *messageOptions) sendLinesAsNode(ctx context.Context, c *command.Invocation, in io.Reader, cfg lines.Config, report *linesReport) error {
	joining, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	node, err := o.dial(joining, c)
	if err != nil {
		return err
	}
	cfg.Deliver = awaitingSubscriber(node)
	report.advise = func(accepted bool) string { return adviseAbout(ctx, node, report.message, accepted) }
	summary := lines.Send(ctx, in, cfg)
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(o.timeout, closeTime))
	defer cancel()
	if err := node.Close(leaving); err != nil {
		summary.Stop = cmp.Or(summary.Stop, leaveFault(err))
	}
	return report.summary(summary)
}

func (o *messageOptions) openLines(c *command.Invocation, bodies []string) (io.ReadCloser, error) {
	switch {
	case len(bodies) > 1, len(bodies) == 1 && (bodies[0] != "-" || o.file != ""):
		return nil, usage("--lines reads standard input or --file, and does not accept a BODY; to read a file, use --file %s", quote(bodies[0]))
	case o.file == "", o.file == "-":
		return io.NopCloser(c.Stdin), nil
	}
	f, err := os.Open(o.file)
	if err != nil {
		return nil, usage("cannot read the lines: %v", err)
	}
	return f, nil
}
