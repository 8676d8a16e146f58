package cli

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
)

type copyRun struct {
	*cpOptions
	call    *command.Invocation
	node    string // the destination node or group
	several bool

	arrived     bool     // at least one file reached at least one node
	withoutTime []string // nodes that did not preserve a modification time
}

func (r *copyRun) copyAll(ctx context.Context, senders []*files.Sender) error {
	var missing []string
	var first, stop error
	for _, s := range senders {
		if stop != nil {
			missing = append(missing, display.Word(s.Path))
			r.printFailure(s, api.Failure{Outcome: api.NotDelivered, Code: faultOf(stop).Code, Error: "not tried: " + stop.Error()})
			continue
		}
		err := r.copyOne(ctx, s)
		if err == nil {
			continue
		}
		if !r.several {
			return err
		}
		r.call.Notice("%s: %s", display.Word(s.Path), display.Line(err.Error()))
		missing = append(missing, display.Word(s.Path))
		first = cmp.Or(first, err)
		if ctx.Err() != nil || !concernsOneFile(err) {
			stop = err
		}
	}
	if first == nil {
		return r.timeFault()
	}
	if err := r.timeFault(); err != nil {
		r.call.Notice("%s", display.Line(err.Error()))
	}
	code := api.CodePartial
	if !r.arrived {
		code = faultOf(first).Code
	}
	return api.NewFault(code, "", sprintf("cp to %s failed for %d of %d files; send these again: %s", r.node, len(missing), len(senders), strings.Join(missing, " ")), first)
}

// concernsOneFile reports whether another file may succeed after err.
func concernsOneFile(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && (f.Code == api.CodeHandlerFailed || f.Code == api.CodeUsage || f.Code == api.CodePartial)
}

func (r *copyRun) timeFault() error {
	if len(r.withoutTime) == 0 {
		return nil
	}
	slices.Sort(r.withoutTime)
	return api.NewFault(api.CodePartial, "", sprintf(
		"copied, but the modification time was not preserved at %s: the file system cannot store that time; omit --preserve",
		strings.Join(r.withoutTime, ", ")), nil)
}

// noteCopy records that node has a file. It returns whether the time was kept, or nil without --preserve.
func (r *copyRun) noteCopy(node string, done files.Done) (timeKept *bool) {
	r.arrived = true
	if !r.preserve {
		return nil
	}
	if !done.TimeKept && !slices.Contains(r.withoutTime, node) {
		r.withoutTime = append(r.withoutTime, node)
	}
	return &done.TimeKept
}

func (r *copyRun) printFailure(s *files.Sender, f api.Failure) {
	if r.json && r.several {
		_ = r.call.PrintJSON(receiptLine{File: s.Path, Node: r.node, Outcome: f.Outcome, Code: f.Code, Error: f.Error}) // the error is also on standard error
	}
}

func (r *copyRun) copyOne(ctx context.Context, s *files.Sender) error {
	line := r.showProgress(s)
	if protocol.IsGroup(r.node) {
		return r.copyToGroup(ctx, s, line)
	}
	return r.copyToNode(ctx, s, line)
}

// showProgress makes s report its waits and retries. It returns the progress line, or nil if none is shown.
func (r *copyRun) showProgress(s *files.Sender) (line *progressLine) {
	c := r.call
	if terminal.IsTerminal(c.Stderr) && !r.json {
		line = newProgressLine(c.Stderr, s.Header.Name, s.Header.Size)
		s.Progress = line.update
	}
	s.Retrying = func(reason string, left time.Duration) {
		line.whileErased(func() { c.Notice("%s; retrying for up to %v", display.Line(reason), left.Round(time.Second)) })
	}
	s.Waiting = func(reason string) { line.whileErased(func() { c.Notice("%s; still waiting", display.Line(reason)) }) }
	return line
}

func (r *copyRun) copyToNode(ctx context.Context, s *files.Sender, line *progressLine) error {
	start := time.Now()
	result, err := s.Send(ctx, r.node)
	line.erase()
	if err != nil {
		r.printFailure(s, result.Failure(err))
		return err
	}
	took, timeKept := time.Since(start), r.noteCopy(r.node, result.Done)
	if r.json {
		return r.call.PrintJSON(copied{
			File: s.Path, Node: r.node, Outcome: outcomeCopied, Path: result.Path, Size: s.Header.Size, Bytes: s.Header.Size,
			SHA256: result.SHA256, TimeKept: timeKept, Resumed: result.Resumed, Millis: millis(took),
		})
	}
	r.call.Notice("%s is at %s: %s, verified, in %s", s.Header.Name, r.node, formatBytes(s.Header.Size), short(took))
	return nil
}

func (r *copyRun) copyToGroup(ctx context.Context, s *files.Sender, line *progressLine) error {
	start := time.Now()
	result, err := s.SendToGroup(ctx, r.node)
	line.erase()
	if err != nil {
		r.printFailure(s, files.Result{}.Failure(err))
		return err
	}
	lines := append(failureLines(result.Failed), failureLines(api.Missed(result.Unreached, r.alive))...)
	missed := len(lines)
	for member, done := range result.Copied {
		lines = append(lines, receiptLine{Node: member, Outcome: outcomeCopied, Path: done.Path, SHA256: done.SHA256, TimeKept: r.noteCopy(member, done)})
	}
	for i := range lines {
		lines[i].File = s.Path
	}
	if err := cmp.Or(printReceipt(r.call, lines, r.json), context.Cause(ctx)); err != nil {
		return err
	}
	if f := api.PartialView("cp", result.Unreached, missed-1, len(lines)-1); f != nil { // subtract the line that reports the partial view
		return f
	}
	members := counted(len(lines), "member") + " of " + r.node
	if missed > 0 {
		advice := api.Advise("%s, and %s ignores members that are down", api.SeeReceipt{}, api.OptionAlive)
		return api.Explain(api.CodePartial, "", sprintf("cp failed for %d of %s", missed, members), advice, nil)
	}
	if !r.json {
		r.call.Notice("%s is at %s: %s, verified, in %s", s.Header.Name, members, formatBytes(s.Header.Size), short(time.Since(start)))
	}
	return nil
}
