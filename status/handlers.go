package status

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/failing"
)

// Handler is a handler of the reporting node. It never has the command line, which may hold credentials.
type Handler struct {
	Topics     []string `json:"topics,omitempty"` // the first few of its patterns
	Groups     []string `json:"groups,omitempty"` // likewise
	Subscribes bool     `json:"subscribes,omitempty"`
	Worker     bool     `json:"worker,omitempty"` // a long-lived process

	// Trouble is set by the Reporter, from the fields below. An agent also reports "frozen", for a listener
	// whose process is suspended or blocked, and "full", for one whose queue holds up its senders.
	Trouble Trouble `json:"trouble,omitempty"`

	// The figures of a handler that the program reports; see Reporter.SetHandlers.
	Slots    int    `json:"slots,omitempty"`
	Ready    int    `json:"ready,omitempty"`    // slots in service
	Starting int    `json:"starting,omitempty"` // workers that have not read their input yet
	Running  int    `json:"running,omitempty"`  // messages
	Handled  uint64 `json:"handled,omitempty"`
	Failed   uint64 `json:"failed,omitempty"`

	Down          bool   `json:"down,omitempty"`    // its process cannot run, so messages are rejected
	Crashes       int    `json:"crashes,omitempty"` // how often its process failed or could not start
	CrashesInARow int    `json:"crashes_in_a_row,omitempty"`
	LastCrash     string `json:"last_crash,omitempty"` // the error

	// A handled message resets these.
	FailedInARow  int       `json:"failed_in_a_row,omitempty"`
	NotNowInARow  int       `json:"not_now_in_a_row,omitempty"`
	FailingSince  time.Time `json:"failing_since,omitzero"`
	FewJobs       bool      `json:"few_jobs,omitempty"`     // FailedInARow are all attempts of one or two stored jobs of groups
	LastFailure   string    `json:"last_failure,omitempty"` // the error
	LastFailureAt time.Time `json:"last_failure_at,omitzero"`
}

// Trouble says why a handler does not do its work. It is empty for one that does.
type Trouble string

// The kinds of Trouble.
const (
	Crashing Trouble = "crashing" // its process cannot start, or keeps ending
	Failing  Trouble = "failing"  // all its recent messages have failed
	NotNow   Trouble = "not_now"  // it has put off all its recent messages
	Retrying Trouble = "retrying" // like Failing, but its messages were one or two jobs, which may be at fault themselves
	Starting Trouble = "starting" // a worker has not read its input yet, which is no fault
)

// Troubles returns all kinds of Trouble, the worst first.
func Troubles() []Trouble {
	return []Trouble{failing.Frozen, Crashing, Failing, failing.Full, NotNow, Retrying, Starting}
}

const (
	crashStreak   = 3
	failStreak    = 5 // messages, however quickly they came
	slowStreak    = 3 // messages over at least streakTime
	streakTime    = 10 * time.Second
	notNowMemory  = 45 * time.Second // such messages come again within seconds while the cause lasts
	runningMemory = 90 * time.Second // a long job that has begun since may be going well
)

// trouble judges h. A streak also ends when its messages stop coming.
func (h *Handler) trouble() Trouble {
	quiet := time.Since(h.LastFailureAt)
	lasts := h.FailedInARow+h.NotNowInARow >= slowStreak && h.LastFailureAt.Sub(h.FailingSince) >= streakTime
	mostlyFailed := h.FailedInARow >= h.NotNowInARow
	fails := mostlyFailed && (lasts || h.FailedInARow >= failStreak) && quiet < h.failureMemory()
	switch {
	case h.Trouble == failing.Frozen:
		return failing.Frozen
	case h.Down || h.CrashesInARow >= crashStreak:
		return Crashing
	case fails && h.FewJobs:
		return Retrying
	case fails:
		return Failing
	case h.Trouble == failing.Full:
		return failing.Full
	case !mostlyFailed && lasts && quiet < notNowMemory:
		return NotNow
	case h.Starting > 0:
		return Starting
	}
	return ""
}

// failureMemory returns for how long after the last failure the streak counts. Jobs that take long to
// fail keep it until the next is due.
func (h *Handler) failureMemory() time.Duration {
	if h.Running == 0 {
		return Recent
	}
	gaps := max(h.FailedInARow+h.NotNowInARow-1, 1)
	return max(runningMemory, h.LastFailureAt.Sub(h.FailingSince)/time.Duration(gaps)*2)
}

// SetHandlers sets the function that describes the node's handlers. It may be called concurrently, and
// returns a slice of its own. Without one, a report has a Handler for each topic whose Go handler has
// not succeeded lately.
func (r *Reporter) SetHandlers(read func() []Handler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readHandlers = read
}

// Handlers returns the node's handlers, those with the worst Trouble first.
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
	for _, s := range r.parts.Mail.Failing().Streaks() {
		all = append(all, Handler{
			Topics: []string{s.Topic}, FailedInARow: s.Failed, NotNowInARow: s.NotNow, FewJobs: s.Jobs.Few(),
			FailingSince: s.First, LastFailure: s.Error, LastFailureAt: s.Last,
		})
	}
	return all
}

const (
	maxHandlers = 32
	maxScope    = 4 // topics, and groups, of one handler
)

// forReport returns h within the bounds of a report. It keeps an error only while that explains a Trouble.
// hidden says which topics the reader may not use. An error may quote a message on any topic of h.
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

// excerpt returns an error as one short line. It keeps more of the end, where a traceback has its cause.
func excerpt(text string) string {
	const head, tail = 80, 200
	line := []rune(strings.Join(strings.Fields(text), " "))
	if len(line) <= head+tail {
		return string(line)
	}
	return string(line[:head]) + " … " + string(line[len(line)-tail:])
}

// Reload is the latest reading of a node's configuration after its start.
type Reload struct {
	Time    time.Time `json:"time"`
	Refused bool      `json:"refused,omitempty"` // the old configuration stays
	Error   string    `json:"error,omitempty"`   // why; it may quote the file, so other nodes do not get it
}

// SetReload sets the function that returns the latest reload, which is zero if there was none.
// It may be called concurrently.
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
