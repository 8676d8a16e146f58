package cli

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
)

// queryReport prints the results of "parley request --all". On a terminal, it also shows progress and a summary.
type queryReport struct {
	call       *command.Invocation
	target     string
	total      int
	asJSON     bool
	coloured   bool
	summarizes bool // print a summary even if every node replies
	isRollout  bool // --parallel or --fail-fast was given
	resume     resumeHint
	start      time.Time

	mu                       sync.Mutex  // requests start concurrently with printing
	status                   *statusLine // nil if no progress is shown
	running                  map[string]bool
	replied, failed, skipped int
	late                     int             // nodes that succeeded after they were reported as unknown
	advice                   string          // appended to the final error; from the first failure that has advice
	isPartial                bool            // the target may have more nodes than the agent knows
	mayBeRunning             map[string]bool // nodes whose outcome is still unknown
	remaining                []string        // nodes that are known to have failed or been skipped
}

func newQueryReport(c *command.Invocation, q api.Query, a api.Audience, asJSON bool, resume resumeHint) *queryReport {
	r := &queryReport{
		call: c, target: q.Target(), total: nodeCount(a), asJSON: asJSON, coloured: colours(c), isRollout: q.FailFast || q.Parallel > 0,
		resume: resume, start: time.Now(), running: make(map[string]bool), mayBeRunning: make(map[string]bool),
	}
	if len(a.Ignored) > 0 && (r.isRollout || q.Alive) {
		c.Notice("not asking %s that had failed or left: %s", counted(len(a.Ignored), "node"), display.Line(display.Some(a.Ignored)))
	}
	r.summarizes = terminal.IsTerminal(c.Stderr) && !asJSON
	// The next command in a pipeline may write to the terminal and garble the progress line.
	if r.summarizes && !isPipe(c.Stdout) {
		r.status = &statusLine{terminal: c.Stderr}
	}
	return r
}

func nodeCount(a api.Audience) int { return len(a.Nodes) + api.CountNodes(a.Unreached) }

func isPipe(w io.Writer) bool {
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0 // ksh uses sockets for pipelines
}

type deliverFunc = func(context.Context, api.Delivery) (api.Result, error)

// tracking wraps deliver, so that the progress line can name the nodes that have not replied yet.
func (r *queryReport) tracking(deliver deliverFunc) deliverFunc {
	if r.status == nil {
		return deliver
	}
	return func(ctx context.Context, d api.Delivery) (api.Result, error) {
		r.mu.Lock()
		r.running[d.Node] = true
		r.showProgressLocked()
		r.mu.Unlock()
		return deliver(ctx, d)
	}
}

// noteWatch implements api.Query.OnWatch. It reports the progress of a node whose command outlasted the timeout.
func (r *queryReport) noteWatch(node, state string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.status != nil {
		r.status.clear()
		defer r.showProgressLocked()
	}
	if state == protocol.QueryRunning {
		r.call.Notice("%s keeps its slot until it has finished", display.Word(node))
		return
	}
	delete(r.running, node)
	delete(r.mayBeRunning, node)
	if state == protocol.QueryFailed {
		r.failed++
		r.remaining = append(r.remaining, node)
	} else {
		r.late++
	}
	r.advice = "; to get every reply, use a longer --timeout"
	r.call.Notice("%s has finished and %s, too late for its reply", display.Word(node), state)
}

func (r *queryReport) showProgressLocked() {
	if r.status == nil || len(r.running) == 0 {
		return
	}
	text := sprintf("%d of %d done", r.replied+r.late+r.failed+len(r.mayBeRunning)+r.skipped, r.total)
	if r.failed > 0 {
		text += sprintf(", %d failed", r.failed)
	}
	r.status.draw(text + "; waiting for " + display.Line(display.Some(slices.Sorted(maps.Keys(r.running)))))
}

func (r *queryReport) print(reply api.Reply) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.running, reply.Node)
	switch {
	case reply.Fault == nil:
		r.replied++
	case api.IsTarget(reply.Node):
		r.isPartial = true
	case reply.IsSkipped():
		r.skipped++
		r.remaining = append(r.remaining, reply.Node)
	case reply.Fault.Outcome == api.Unknown:
		r.mayBeRunning[reply.Node] = true
		r.advice = cmp.Or(r.advice, adviceAfter(reply))
	default:
		r.failed++
		if !reply.HasSucceeded() {
			r.remaining = append(r.remaining, reply.Node)
		}
		r.advice = cmp.Or(r.advice, adviceAfter(reply))
	}
	if r.asJSON {
		return r.call.PrintJSON(reply.JSON())
	}
	if r.status != nil {
		r.status.clear()
		defer r.showProgressLocked()
	}
	return r.printText(reply)
}

func adviceAfter(reply api.Reply) string {
	advice := reply.Fault.Advice
	switch {
	case reply.Fault.Code == api.CodeUnreachable: // the local agent is the cause, not that node
		return "; " + reply.Fault.Message
	case advice == "", reply.Fault.Code == api.CodeHandlerFailed: // a handler's failure explains itself
		return ""
	}
	return sprintf("; for %s: %s", display.Word(reply.Node), advice)
}

func (r *queryReport) printText(reply api.Reply) error {
	f := reply.Fault
	if f == nil {
		return r.printLines(r.prefix(reply.Node, green), reply.Body)
	}
	prefix := r.prefix(reply.Node, red)
	if len(f.Output) > 0 {
		if err := r.printLines(prefix, f.Output); err != nil {
			return err
		}
	}
	return r.printLines(prefix, []byte(f.Outcome+": "+f.Why()))
}

func (r *queryReport) prefix(node, colour string) string {
	if r.coloured {
		return colour + display.Line(node) + ":" + reset
	}
	return display.Line(node) + ":"
}

// printLines writes each line of text after prefix, or only prefix if text is empty. It escapes the text even for a
// pipe, so that one node cannot overwrite another's lines on the screen.
func (r *queryReport) printLines(prefix string, text []byte) error {
	const chunk = 64 << 10 // bounds the memory for a reply of many short lines
	var out []byte
	for line := range bytes.SplitSeq(bytes.TrimSuffix(text, []byte("\n")), []byte("\n")) {
		out = append(out, prefix...)
		if line = bytes.TrimSuffix(line, []byte("\r")); len(line) > 0 {
			out = display.AppendText(append(out, ' '), line)
		}
		out = append(out, '\n')
		if len(out) >= chunk {
			if err := r.call.Print(string(out)); err != nil {
				return err
			}
			out = out[:0]
		}
	}
	return r.call.Print(string(out))
}

func (r *queryReport) finish() error {
	if r.status != nil {
		r.status.clear()
	}
	if r.replied == r.total && !r.isPartial {
		if r.summarizes {
			r.call.Notice("%s replied in %s", counted(r.total, "node"), short(time.Since(r.start)))
		}
		return nil
	}
	counts := []string{sprintf("%d of %s replied", r.replied, counted(r.total, "node"))}
	if r.late > 0 {
		counts = append(counts, sprintf("%d succeeded too late", r.late))
	}
	if r.failed > 0 {
		counts = append(counts, sprintf("%d failed", r.failed))
	}
	if len(r.mayBeRunning) > 0 {
		counts = append(counts, sprintf("%d unknown", len(r.mayBeRunning)))
	}
	if r.skipped > 0 {
		counts = append(counts, sprintf("%d skipped", r.skipped))
	}
	if r.isPartial {
		counts = append(counts, "and other nodes may exist")
	}
	if len(r.mayBeRunning) > 0 {
		r.call.Notice("the handler may still be running on: %s", display.Line(strings.Join(slices.Sorted(maps.Keys(r.mayBeRunning)), ", ")))
	}
	if (r.isRollout || r.skipped > 0) && len(r.remaining) > 0 && !r.isPartial {
		r.resume.print(r.remaining, len(r.mayBeRunning) > 0)
	}
	message := sprintf("request to %s is incomplete: %s", r.target, strings.Join(counts, ", "))
	return api.NewFault(api.CodePartial, "", message+r.advice, nil)
}
