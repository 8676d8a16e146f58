package status

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/failing"
)

// Handler describes a handler on the reporting node. The command line is never included, because it may
// contain credentials.
type Handler struct {
	Topics     []string `json:"topics,omitempty"` // the first few topic patterns that the handler serves
	Groups     []string `json:"groups,omitempty"` // the first few groups that the handler serves
	Subscribes bool     `json:"subscribes,omitempty"`
	Worker     bool     `json:"worker,omitempty"` // the handler is a long-lived process

	// EventHandler is nonzero for a command that an agent runs on membership events. It is the command's position in
	// the configuration file, counting from 1. An agent lists such a handler only while it is Failing, and sets Running
	// only if the command hangs.
	EventHandler int `json:"event_handler,omitempty"`

	// Trouble is derived by the Reporter from the fields below. An agent also reports "frozen" for a listener
	// whose process is suspended or blocked, and "full" for a listener whose queue is blocking its senders.
	Trouble Trouble `json:"trouble,omitempty"`

	// Slots and the following fields are statistics supplied by the application; see Reporter.SetHandlers.
	Slots    int    `json:"slots,omitempty"`
	Ready    int    `json:"ready,omitempty"`    // slots in service
	Starting int    `json:"starting,omitempty"` // workers that have not read their input yet
	Running  int    `json:"running,omitempty"`  // messages being handled
	Handled  uint64 `json:"handled,omitempty"`
	Failed   uint64 `json:"failed,omitempty"`

	Down          bool   `json:"down,omitempty"`    // its process cannot run, so messages are rejected
	Crashes       int    `json:"crashes,omitempty"` // how often its process failed or could not start
	CrashesInARow int    `json:"crashes_in_a_row,omitempty"`
	LastCrash     string `json:"last_crash,omitempty"` // the error from the last crash

	// FailedInARow and the following fields are reset when a message is handled successfully.
	FailedInARow  int       `json:"failed_in_a_row,omitempty"`
	NotNowInARow  int       `json:"not_now_in_a_row,omitempty"`
	FailingSince  time.Time `json:"failing_since,omitzero"`
	FewJobs       bool      `json:"few_jobs,omitempty"`     // the failures in FailedInARow were all attempts of one or two stored group jobs
	LastFailure   string    `json:"last_failure,omitempty"` // the error from the last failure
	LastFailureAt time.Time `json:"last_failure_at,omitzero"`
}

// Trouble describes why a handler is unhealthy. It is empty for a healthy handler.
type Trouble string

// The kinds of Trouble.
const (
	Crashing Trouble = "crashing" // the process cannot start, or keeps exiting
	Failing  Trouble = "failing"  // no recent message succeeded, and at least half failed
	NotNow   Trouble = "not_now"  // no recent message succeeded, and most were postponed
	Retrying Trouble = "retrying" // like Failing, but only one or two jobs were involved, so the jobs may be at fault
	Starting Trouble = "starting" // a worker has not read its input yet; this is not an error
)

// Troubles returns all kinds of Trouble, most severe first.
func Troubles() []Trouble {
	return []Trouble{failing.Frozen, Crashing, Failing, failing.Full, NotNow, Retrying, Starting}
}

const (
	crashStreak      = 3
	failStreak       = 5 // consecutive failures that count as trouble, however quickly they occur
	slowStreak       = 3 // consecutive failures that count as trouble if they span streakTime
	streakTime       = 10 * time.Second
	notNowRetention  = 45 * time.Second // short, because postponed messages are retried within seconds
	runningRetention = 90 * time.Second // keeps a failure streak while a job is running; short, because that job may succeed
)

// trouble derives the Trouble of h from its statistics. A failure streak also expires when no further messages
// arrive.
func (h *Handler) trouble() Trouble {
	quiet := time.Since(h.LastFailureAt)
	lasts := h.FailedInARow+h.NotNowInARow >= slowStreak && h.LastFailureAt.Sub(h.FailingSince) >= streakTime
	mostlyFailed := h.FailedInARow >= h.NotNowInARow
	fails := mostlyFailed && (lasts || h.FailedInARow >= failStreak) && quiet < h.failureRetention()
	switch {
	case h.Trouble == failing.Frozen, h.EventHandler > 0: // only the agent can detect these
		return h.Trouble
	case h.Down || h.CrashesInARow >= crashStreak:
		return Crashing
	case fails && h.FewJobs:
		return Retrying
	case fails:
		return Failing
	case h.Trouble == failing.Full:
		return failing.Full
	case !mostlyFailed && lasts && quiet < notNowRetention:
		return NotNow
	case h.Starting > 0:
		return Starting
	}
	return ""
}

// failureRetention returns how long after the last failure a streak still counts. For jobs that take long to fail, it
// lasts until the next failure would be expected.
func (h *Handler) failureRetention() time.Duration {
	if h.Running == 0 {
		return Recent
	}
	gaps := max(h.FailedInARow+h.NotNowInARow-1, 1)
	return max(runningRetention, h.LastFailureAt.Sub(h.FailingSince)/time.Duration(gaps)*2)
}

// SetHandlers sets the function that describes the node's handlers. read must be safe for concurrent use and must
// return a new slice on each call. By default, a report contains a Handler for each topic whose Go handler recently
// failed or postponed its latest message.
func (r *Reporter) SetHandlers(read func() []Handler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readHandlers = read
}

// Handlers returns the node's handlers, sorted with the most severe Trouble first.
func (r *Reporter) Handlers() []Handler {
	r.mu.Lock()
	read := r.readHandlers
	r.mu.Unlock()
	if read == nil {
		read = r.failingTopics
	}
	all := read()
	for i := range all {
		all[i].Trouble = all[i].trouble()
	}
	order := append(Troubles(), "")
	slices.SortStableFunc(all, func(a, b Handler) int {
		return cmp.Compare(slices.Index(order, a.Trouble), slices.Index(order, b.Trouble))
	})
	return all
}

func (r *Reporter) failingTopics() (all []Handler) {
	for _, s := range friend.Of(r.parts.Mail).Failing().Streaks() {
		all = append(all, Handler{
			Topics: []string{s.Topic}, FailedInARow: s.Failed, NotNowInARow: s.NotNow, FewJobs: s.Jobs.Few(),
			FailingSince: s.First, LastFailure: s.Error, LastFailureAt: s.Last,
		})
	}
	return all
}

const (
	maxHandlers = 32 // handlers in a report; further ones are omitted
	maxScope    = 4  // limit on the topics, and on the groups, listed for one handler
)

// forReport returns h truncated to the limits of a report. hidden reports whether a topic is forbidden to the
// requesting node. An error is included only if it explains a Trouble. It is omitted if any topic of h is hidden,
// because it may quote a message on that topic.
func (h Handler) forReport(hidden func(topic string) bool) Handler {
	visible := slices.DeleteFunc(slices.Clone(h.Topics), hidden)
	quotable := len(visible) == len(h.Topics)
	h.Topics, h.Groups = first(maxScope, visible), first(maxScope, h.Groups)
	h.LastCrash, h.LastFailure = excerpt(h.LastCrash), excerpt(h.LastFailure)
	if !quotable || h.Trouble != Crashing {
		h.LastCrash = ""
	}
	if !quotable || !slices.Contains([]Trouble{Failing, NotNow, Retrying}, h.Trouble) {
		h.LastFailure = ""
	}
	return h
}

// excerpt shortens an error to one line. It keeps more of the end, where a traceback states its cause.
func excerpt(text string) string {
	const head, tail = 80, 200
	line := []rune(strings.Join(strings.Fields(text), " "))
	if len(line) <= head+tail {
		return string(line)
	}
	return string(line[:head]) + " … " + string(line[len(line)-tail:])
}

// Reload describes the most recent configuration reload since the node started.
type Reload struct {
	Time    time.Time `json:"time"`
	Refused bool      `json:"refused,omitempty"` // the new configuration was rejected, and the old one remains in effect
	Error   string    `json:"error,omitempty"`   // the reason; not sent to other nodes, because it may quote the file
}

// SetReload sets the function that returns the most recent reload, or the zero Reload if there has been none.
// read must be safe for concurrent use.
func (r *Reporter) SetReload(read func() Reload) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readReload = read
}

func (r *Reporter) reload() (last Reload) {
	r.mu.Lock()
	read := r.readReload
	r.mu.Unlock()
	if read != nil {
		last = read()
	}
	last.Error = excerpt(last.Error)
	return last
}
