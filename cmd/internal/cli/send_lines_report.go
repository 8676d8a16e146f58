package cli

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/lines"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

type linesReport struct {
	call      *command.Invocation
	message   api.Delivery
	json      bool
	keepGoing bool
	advise    func(accepted bool) string

	advised    bool        // the search for other receivers runs only once
	failed     lines.Range // consecutive lines with the same failure, not yet reported
	failure    error       // error of the first line in failed
	note       string      // error text for the lines in failed
	blanks     int         // empty lines that stand in for failed requests, not yet printed
	succeeded  bool        // at least one line has succeeded
	unhandled  int64       // acknowledged publishes that succeeded without a subscriber
	escaped    bool        // the notice about escaped newlines has been printed
	outputLost error
}

// These are the JSON records for the result of one line.
type (
	sentLine struct {
		Line int64 `json:"line"`
		sent
	}
	publishedLine struct {
		Line    int64  `json:"line"`
		Outcome string `json:"outcome"`
		Size    int64  `json:"size"`
		api.Published
	}
	failedLine struct {
		Line    int64    `json:"line"`
		Outcome string   `json:"outcome"`
		Code    api.Code `json:"code"`
		Error   string   `json:"error"`
		Node    string   `json:"node,omitempty"` // the member of a group that had the message

		*api.Published // nil without a receipt
	}
)

func (r *linesReport) line(l lines.Result) error {
	if l.Err != nil {
		r.noteFailure(l)
	} else {
		r.noteSuccess(l)
	}
	switch {
	case r.json:
		return r.output(r.call.PrintJSON(r.record(l)))
	case r.message.Kind == api.KindRequest:
		return r.output(r.printReply(l, l.Reply))
	case r.message.IsJob():
		return r.output(r.printReply(l, []byte(l.Stored.ID)))
	}
	return nil
}

func (r *linesReport) record(l lines.Result) any {
	switch {
	case l.Err != nil:
		code, outcome := lines.Classify(l.Err)
		failed := failedLine{Line: l.Line, Outcome: outcome, Code: code, Error: l.Err.Error(), Node: l.Member}
		if l.Published.Topic != "" {
			failed.Published = &l.Published
		}
		return failed
	case r.message.Kind == api.KindPublish:
		return publishedLine{Line: l.Line, Outcome: r.message.OutcomeOf(l.Result), Size: l.Size, Published: l.Published}
	}
	s := sentOf(r.message, l.Result, l.Took)
	s.Size, s.Bytes = int(l.Size), int(l.Size)
	return sentLine{l.Line, s}
}

// printReply prints exactly one line for each request or job, so that output lines correspond to input lines.
func (r *linesReport) printReply(l lines.Result, reply []byte) error {
	if l.Err != nil && !r.keepGoing {
		r.blanks++ // needed only if a later reply follows
		return nil
	}
	if line, ends := bytes.CutSuffix(reply, []byte("\n")); ends {
		reply = bytes.TrimSuffix(line, []byte("\r"))
	}
	if bytes.Contains(reply, []byte("\n")) {
		reply = bytes.ReplaceAll(reply, []byte("\n"), []byte(`\n`))
		if !r.escaped {
			r.call.Notice(`the reply to line %d has several lines, which are joined with \n; use --json for the exact bytes`, l.Line)
		}
		r.escaped = true
	}
	if err := r.call.Print(strings.Repeat("\n", r.blanks)); err != nil {
		return err
	}
	r.blanks = 0
	return r.call.PrintBodyLine(reply)
}

func (r *linesReport) noteSuccess(l lines.Result) {
	r.flushFailure()
	if r.message.OutcomeOf(l.Result) != r.message.Outcome() {
		r.unhandled++
	}
	if r.succeeded {
		return
	}
	r.succeeded = true
	switch p := l.Published; {
	case r.json:
	case r.message.Kind == api.KindOutbox:
		past := r.message.PastWarning()
		stored := l.Stored.WithoutWarning(past)
		printStored(r.call, sprintf("line %d is stored", l.Line), r.message.Node, stored)
		// With a key, the job may duplicate an earlier one that has a different start time.
		if past != "" || r.message.Key == "" {
			printStart(r.call, past, r.message.Start())
		}
		if waitsForMiss(r.message.Node, stored) {
			r.printAdvice(true)
		}
	case r.message.Kind == api.KindPublish && p.Nodes+p.Groups+len(p.Lacking) == 0 && !r.message.Keep:
		r.call.Notice("line %d went to no subscriber%s", l.Line, p.Hint())
		if p.HasNoSubscribers() {
			r.printAdvice(true)
		}
	}
}

func (r *linesReport) printAdvice(accepted bool) {
	if r.advised {
		return
	}
	r.advised = true
	switch advice := r.advise(accepted); {
	case advice == "":
	case accepted && r.message.Kind == api.KindOutbox:
		r.call.Notice(`%s. List the stored lines with "parley outbox ls", and remove one with "parley outbox rm ID"`, advice)
	default:
		r.call.Notice("%s", advice)
	}
}

func (r *linesReport) noteFailure(l lines.Result) {
	err := l.Err
	for _, f := range failureLines(l.Published.Failed) {
		err = fmt.Errorf("%w; %s (%s): %s", err, f.Node, f.Outcome, f.Error)
	}
	note := display.Line(err.Error())
	if r.failure != nil && r.failed.Last == l.Line-1 && r.note == note {
		r.failed.Last = l.Line
		return
	}
	r.flushFailure()
	r.failed, r.failure = lines.Range{First: l.Line, Last: l.Line}, err
	r.note = note
}

func (r *linesReport) flushFailure() {
	if r.failure == nil {
		return
	}
	noun := "lines"
	if r.failed.First == r.failed.Last {
		noun = "line"
	}
	r.call.Notice("%s %s: %s", noun, r.failed, r.note)
	if code, _ := lines.Classify(r.failure); isMiss(code) {
		r.printAdvice(false)
	}
	r.failure = nil
}

func (r *linesReport) idle(settled bool) error {
	err := r.output(r.call.Flush())
	if settled {
		r.flushFailure()
	}
	return err
}

func (r *linesReport) output(err error) error {
	if err != nil && r.outputLost == nil {
		r.outputLost = fmt.Errorf("cannot print the results: %w", err)
	}
	return r.outputLost
}

func (r *linesReport) summary(s lines.Summary) error {
	d := r.message
	what := d.Kind + " to " + d.Node
	switch d.Kind {
	case api.KindPublish:
		what = "publish to " + quote(d.Topic)
	case api.KindOutbox:
		what = "send to " + d.Node
	}
	total, outcome := counted(int(s.Lines), "line"), d.Outcome()
	if r.unhandled > 0 {
		outcome = sprintf("published (%d to no subscriber)", r.unhandled)
	}
	if s.Succeeded == s.Lines && s.Stop == nil {
		if !r.json && d.Kind != api.KindRequest {
			r.call.Notice("%s: %s %s, %s", what, total, outcome, counted(int(s.Bytes), "byte"))
		}
		return nil
	}

	parts := append([]string{sprintf("%s: %d of %s %s", what, s.Succeeded, total, outcome)}, s.Failures()...)
	switch {
	case s.Stop == nil:
	case s.Lines == 0:
		parts = []string{what + ": no line was sent"}
	default:
		parts = append(parts, sprintf("nothing after line %d was sent", s.Last()))
	}
	if s.Stop != nil && !errors.Is(s.Stop, lines.ErrFailed) {
		parts = append(parts, s.Stop.Error())
	} else if s.Stop != nil && s.Outcome() != api.NotDelivered {
		parts = append(parts, sprintf("use --from-line %d to send the rest, or --keep-going to continue after a failure", s.Resume()))
	}
	if r.outputLost != nil && r.outputLost != s.Stop {
		parts = append(parts, r.outputLost.Error())
	}
	code := s.Code()
	if code == "" {
		code = faultOf(s.Stop).Code
	}
	return api.NewFault(code, s.Outcome(), display.Clauses(parts...), s.Stop)
}
