package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// maxViolations limits the violations that are kept for each promise. Further ones are only counted.
const maxViolations = 10

type Row struct {
	Promise    Promise
	Checked    int           // number of messages, calls or partitions that were checked
	Slowest    time.Duration // for a timed promise, the longest time within the bound; 0 if none
	Violations []string
	More       int // number of violations that were not kept
}

// took records a successful timed check that took d nanoseconds.
func (r *Row) took(d int64) {
	r.Checked++
	r.Slowest = max(r.Slowest, time.Duration(d))
}

func (r *Row) wrong(format string, args ...any) {
	if len(r.Violations) >= maxViolations {
		r.More++
		return
	}
	r.Violations = append(r.Violations, fmt.Sprintf(format, args...))
}

// A validator checks the parts of a promise that cannot be checked while recording.
type validator struct {
	promise Promise
	flow    func(*History, *Row, *flow) // checks the unsettled messages of one sender
	whole   func(*History, *Row)        // checks the whole unsettled history
}

func validators() []validator {
	return []validator{
		{promise: Invention, flow: checkReceiver},
		{promise: Answered, flow: checkAnswers},
		{promise: Once, flow: atMostOnce},
		{promise: Once, flow: onceInGroup},
		{promise: Order, flow: noGaps},
		{promise: Refusal, flow: checkRefusals},
		{promise: Refusal, flow: failsOver},
		{promise: Heal, whole: flowsAfterPartitions},
		{promise: Durable, flow: takesEffect},
		{promise: Identity, flow: checkIdentity},
		{promise: Restart, whole: reachedAfterRestarts},
		{promise: Late, flow: allReturned, whole: inTime},
		{promise: Drained, whole: checkDrained},
		{promise: Membership, whole: checkMembership},
	}
}

func (h *History) checkFlowLocked(rows *[promises]Row, f *flow) {
	for _, v := range validators() {
		if v.flow != nil {
			v.flow(h, &rows[v.promise], f)
		}
	}
}

// Check checks all promises. It assumes that the run is over, so a call that has not returned counts as hung.
func (h *History) Check() Report {
	h.mu.Lock()
	defer h.mu.Unlock()
	rows := h.found
	for i := range rows { // copy, so that Check can be called again
		rows[i].Promise = Promise(i)
		rows[i].Violations = append([]string(nil), rows[i].Violations...)
	}
	var sum Tally
	kinds := make(map[Kind]Tally)
	for _, f := range h.ordered {
		h.checkFlowLocked(&rows, f)
		lost, bytes := f.lost()
		tally := f.tally.Add(Tally{Lost: lost, LostBytes: bytes})
		sum, kinds[f.cfg.Kind] = sum.Add(tally), kinds[f.cfg.Kind].Add(tally)
	}
	for _, v := range validators() {
		if v.whole != nil {
			v.whole(h, &rows[v.promise])
		}
	}
	failed := make(map[Kind][]string)
	for kind, all := range h.errors {
		for _, e := range all {
			failed[kind] = append(failed[kind], fmt.Sprintf("%s: %s", h.describeLocked(e.f, e.seq), e.text))
		}
	}
	return Report{Rows: rows[:], Tally: sum, Kinds: kinds, Errors: failed, Took: time.Duration(h.ended - h.began)}
}

func (h *History) Found() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.found {
		if len(h.found[i].Violations) > 0 {
			return true
		}
	}
	return false
}

// A Report is the result of Check.
type Report struct {
	Rows  []Row // by Promise
	Tally Tally
	Kinds map[Kind]Tally // Tally, broken down by Kind

	// Errors holds examples of UNKNOWN and NOT DELIVERED errors, each with the history of its message.
	Errors map[Kind][]string

	Took time.Duration // from the first event to the last
}

func (r Report) Violations() (all []string) {
	for _, row := range r.Rows {
		for _, v := range row.Violations {
			all = append(all, fmt.Sprintf("%v (%s): %s", row.Promise, row.Promise.Text(), v))
		}
		if row.More > 0 {
			all = append(all, fmt.Sprintf("%v: and %d more", row.Promise, row.More))
		}
	}
	return all
}

// String returns a table of the promises that were exercised.
func (r Report) String() string {
	var b strings.Builder
	var idle []string
	fmt.Fprintf(&b, "in %v:\n", r.Took.Round(time.Millisecond))
	for _, kind := range slices.Sorted(maps.Keys(r.Kinds)) {
		fmt.Fprintf(&b, "%s: %v\n", kind, r.Kinds[kind])
	}
	fmt.Fprintf(&b, "%-4s %-34s %10s %8s %10s\n", "", "promise", "checked", "broken", "slowest")
	for _, row := range r.Rows {
		broken := len(row.Violations) + row.More
		if row.Checked == 0 && broken == 0 {
			if row.Promise != Recording {
				idle = append(idle, row.Promise.String())
			}
			continue
		}
		slowest := ""
		if row.Slowest > 0 {
			slowest = row.Slowest.Round(time.Millisecond).String()
		}
		fmt.Fprintf(&b, "%-4v %-34s %10d %8d %10s\n", row.Promise, row.Promise.Text(), row.Checked, broken, slowest)
	}
	if idle != nil {
		fmt.Fprintf(&b, "not exercised: %s\n", strings.Join(idle, ", "))
	}
	return b.String()
}

// A Floor is the minimum activity for a run to be meaningful.
type Floor struct {
	Handled   int             // messages
	OK        int             // calls whose handler returned nil
	PerSecond float64         // messages handled, over the whole run
	Checked   map[Promise]int // minimum number of checks for each promise
}

// Short describes each way in which the run falls short of f.
func (r Report) Short(f Floor) (short []string) {
	lacks := func(what string, got, want float64) {
		if got < want {
			short = append(short, fmt.Sprintf("only %.6g %s, want %.6g", got, what, want))
		}
	}
	lacks("messages were handled", float64(r.Tally.Handled), float64(f.Handled))
	lacks("calls succeeded", float64(r.Tally.OK), float64(f.OK))
	if f.PerSecond > 0 {
		lacks("messages were handled per second", float64(r.Tally.Handled)/max(r.Took.Seconds(), 1e-9), f.PerSecond)
	}
	for _, row := range r.Rows {
		lacks(fmt.Sprintf("checks of %v ran", row.Promise), float64(row.Checked), float64(f.Checked[row.Promise]))
	}
	return short
}

// Verify checks all promises and the floor, fails the test for each violation, and logs the table.
func (h *History) Verify(t testing.TB, f Floor) Report {
	t.Helper()
	r := h.Check()
	for _, v := range r.Violations() {
		t.Error(v)
	}
	for _, s := range r.Short(f) {
		t.Error("the run had too little activity: " + s)
	}
	t.Logf("%v", r)
	return r
}

// countLocked counts one check of a promise. The caller holds mu.
func (h *History) countLocked(p Promise) { h.found[p].Checked++ }

func (h *History) wrongLocked(p Promise, format string, args ...any) {
	h.found[p].wrong(format, args...)
}

func (h *History) whenLocked(at int64) string {
	return time.Duration(at - h.began).Round(time.Microsecond).String()
}

func (h *History) describeEventLocked(e *Event) string {
	if f := h.flows[e.Sender]; f != nil {
		return h.describeLocked(f, e.Seq)
	}
	return fmt.Sprintf("message %d of unknown sender %d", e.Seq, e.Sender)
}

func (h *History) describeLocked(f *flow, seq uint64) string {
	var b strings.Builder
	fmt.Fprintf(&b, "message %d of %s", seq, f.cfg.Name)
	m := f.at(seq)
	if m == nil {
		return b.String()
	}
	fmt.Fprintf(&b, " (%s from %s to %s, path %d, %d bytes, sent at %s, ", f.cfg.Kind, f.cfg.From, f.cfg.To, m.path, m.size, h.whenLocked(m.begun))
	if m.returned == 0 {
		b.WriteString("its call has not returned")
	} else {
		fmt.Fprintf(&b, "its call returned %q at %s", m.state, h.whenLocked(m.returned))
	}
	if f.killed {
		b.WriteString(", its process was killed")
	}
	for run := range f.runs(seq) {
		fmt.Fprintf(&b, ", %v handled it from %s", h.instances[run.by], h.whenLocked(run.begun))
		switch {
		case run.done == 0:
			b.WriteString(" and has not finished")
		case run.failed:
			fmt.Fprintf(&b, " to %s and failed", h.whenLocked(run.done))
		default:
			fmt.Fprintf(&b, " to %s", h.whenLocked(run.done))
		}
	}
	if m.first.begun == 0 {
		b.WriteString(", never handled")
	}
	b.WriteString(")")
	return b.String()
}
