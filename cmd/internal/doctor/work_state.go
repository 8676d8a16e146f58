package doctor

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

// WorkState is the condition of a group or of one of its workers. A group has the first problem that findProblem
// detects, and otherwise the state from normalState.
type WorkState string

const (
	// The states of a worker whose messages do not succeed, and of a group that has such a worker.
	notResponding WorkState = "not_responding"
	stuck         WorkState = "stuck"
	crashing      WorkState = "crashing"
	failingWork   WorkState = "failing"
	deferring     WorkState = "deferring"
	failingJob    WorkState = "failing_a_job"

	// The other states that indicate a problem. The first two do so only while jobs are waiting.
	noWorkers     WorkState = "no_workers"          // no reachable node is in the group
	unreachable   WorkState = "workers_unreachable" // all workers are down, or cut off from this node
	blocked       WorkState = "blocked"             // the workers reject or defer the waiting jobs, or none is running
	overloaded    WorkState = "overloaded"          // calls were shed recently
	fallingBehind WorkState = "falling_behind"      // see isFallingBehind
	isolating     WorkState = "isolating_a_job"     // a job must run alone after repeated crashes

	// The normal states. The state is unknown if no worker has reported its load, for example because it runs an older
	// release or was not queried.
	starting     WorkState = "starting"
	busy         WorkState = "busy"
	flowing      WorkState = "flowing"
	backingOff   WorkState = "waiting_to_retry"
	waiting      WorkState = "waiting"
	idle         WorkState = "idle"
	unknownState WorkState = "unknown"
)

// impairments lists the states of a worker whose messages do not succeed, the most severe first.
var impairments = []WorkState{notResponding, stuck, crashing, failingWork, deferring, failingJob}

var stateOfTrouble = map[status.Trouble]WorkState{
	failing.Frozen: stuck, status.Crashing: crashing, status.Failing: failingWork, status.NotNow: deferring,
	status.Retrying: failingJob,
}

// Assessment describes whether a group's work is flowing. For a problem, it has the cause and the remedy, as a
// Finding does.
type Assessment struct {
	State    WorkState `json:"state"`
	Problem  bool      `json:"problem,omitempty"`
	Impaired int       `json:"impaired,omitempty"` // the number of workers in State, if that is one of the impairments
	Why      string    `json:"why,omitempty"`
	Do       string    `json:"do,omitempty"`
	Command  string    `json:"command,omitempty"`
}

func (g *Group) assess(overloads map[string]overloadedReceiver) {
	isOverloaded := g.Shed > 0 || g.isFallingBehind()
	for i := range g.Workers {
		w := &g.Workers[i]
		if w.Load != nil {
			w.State = stateOfWorker(*w.Load, isOverloaded || overloads[w.Name].Calls >= minShedCalls)
		}
		if slices.Contains(g.isolatedAt, w.Name) && !slices.Contains(impairments, w.State) {
			w.State = isolating
		}
		w.Problem = slices.Contains(impairments, w.State) || w.State == overloaded || w.State == isolating
	}
	slices.SortStableFunc(g.Workers, func(a, b Worker) int {
		return cmp.Or(
			trueFirst(a.Problem && a.State != overloaded, b.Problem && b.State != overloaded), // rarer problems first, so that truncation keeps them
			trueFirst(a.Problem, b.Problem),
			trueFirst(a.Load != nil, b.Load != nil))
	})
	g.Assessment = g.findProblem()
	g.Problem = g.State != ""
	if !g.Problem {
		g.State = g.normalState()
	}
}

func stateOfWorker(load backlog.Load, isInDemand bool) WorkState {
	isFull := load.Slots > 0 && load.Busy > 0 && load.Free == 0
	if state := stateOfTrouble[status.Trouble(load.Trouble)]; state != "" {
		return state
	}
	switch {
	case isInDemand && (isFull || load.Senders > 0):
		return overloaded
	case isFull:
		return busy
	case load.Running > 0 || load.Rate > 0:
		return flowing
	case status.Trouble(load.Trouble) == status.Starting:
		return starting
	}
	return idle
}

func stateWithoutLoad(n *node, group string) WorkState {
	switch {
	case n.timedOut() || n.down():
		return notResponding
	case isTagGroup(group) && n.Report != nil && n.Report.Activity != nil:
		return idle // a node has no statistics for a tag group before its first message
	}
	return unknownState
}

// findProblem returns the most direct reason why work is not flowing, or the zero value.
func (g *Group) findProblem() Assessment {
	for _, state := range impairments {
		if impaired := g.workersIn(state); len(impaired) > 0 {
			return g.describeImpaired(state, impaired)
		}
	}
	loading := g.workersIn(starting)
	const addCapacity = "Add workers, or raise their `--parallel` or `Limit`."
	switch {
	case g.isEmpty() && g.Jobs.Waiting > 0:
		do, command := g.absence.advice()
		return Assessment{State: g.absence.state(), Why: g.absence.cause() + " The jobs stay on disk.", Do: do, Command: command}
	case g.isRejected:
		return g.withJobList(blocked, "The workers keep rejecting or deferring the waiting jobs of some topic.", "Check that a worker can handle that topic.")
	case g.Shed > 0:
		return Assessment{
			State: overloaded, Why: fmt.Sprintf("%d calls waited too long for a slot, and were not delivered.", g.Shed), Do: addCapacity,
		}
	case g.Jobs.Isolated > 0:
		why := display.Count(clampInt(g.Jobs.Isolated), "job") + " must run alone after repeated worker crashes, so a worker leaves its free slots unused."
		return g.withJobList(isolating, why, "This ends when those jobs finish or become dead letters.")
	case g.isStalled() && len(loading) > 0:
		return Assessment{
			State: starting, Why: "Jobs are waiting for " + names(loading) + ", whose worker process has not read its input yet.",
			Do: "If this persists, check that the program reads its standard input. To see its slots:", Command: command("parley info %s", loading[0]),
		}
	case g.isStalled():
		return g.withJobList(blocked, "Jobs are waiting, but none is running.", "Check that the workers have a listener, and that they are reachable.")
	case g.isFallingBehind():
		return Assessment{State: fallingBehind, Why: "Jobs are waiting for slots, and the backlog has grown in the last minute.", Do: addCapacity}
	}
	return Assessment{}
}

func (g *Group) describeImpaired(state WorkState, workers []string) Assessment {
	a := Assessment{State: state, Why: subject(workers, "is", "are") + " " + words(string(state)) + "."}
	switch {
	case state == notResponding:
		a.Do, a.Command = "To see which step fails:", command("parley trace --dry-run %s", workers[0])
	case state == failingJob && len(g.StoredAt) > 0:
		a = g.withJobList(state, a.Why, "Either the job or the handler may be at fault. Fix the cause, or remove the job with `parley outbox rm`.")
	default:
		a.Do, a.Command = "To see the handlers and their last errors:", command("parley info %s", workers[0])
	}
	a.Impaired = len(workers)
	return a
}

func (g *Group) normalState() WorkState {
	switch {
	case g.isEmpty():
		return g.absence.state()
	case g.Jobs.Waiting > 0 && g.isSaturated():
		return busy
	case g.isActive():
		return flowing
	case len(g.workersIn(starting)) > 0:
		return starting
	case g.Jobs.Waiting > 0 && g.Jobs.OldestSeconds == 0:
		return backingOff
	case g.Jobs.Waiting > 0:
		return waiting
	case len(g.workersIn(unknownState)) == g.Size:
		return unknownState
	}
	return idle
}

func (g *Group) isRunning() bool { return g.Jobs.Running > 0 || g.runningAtWorkers > 0 }

func (g *Group) isActive() bool { return g.isRunning() || g.Rate > 0 }

// isStalled reports whether old jobs are waiting although nothing runs, and other groups are not using the slots.
func (g *Group) isStalled() bool {
	return g.Jobs.OldestSeconds > stuckTime.Seconds() && !g.isActive() && !g.isSaturated()
}

func (g *Group) isEmpty() bool { return g.Size == 0 && !g.outboxHasWorker }

// isSaturated reports whether the workers that have reported are too busy to take more. A free slot does not count while senders are
// queued, because the report may have caught it between two jobs.
func (g *Group) isSaturated() bool {
	hasCapacity := func(w Worker) bool { return w.Load != nil && w.Load.Free > 0 && w.Load.Senders == 0 }
	return g.Busy > 0 && !g.Unlimited && !slices.ContainsFunc(g.Workers, hasCapacity)
}

// isFallingBehind reports whether the workers are saturated, the backlog has grown in the last minute, and jobs older
// than that are still waiting. The last condition excludes bursts that drain quickly.
func (g *Group) isFallingBehind() bool {
	minuteAgo := len(g.History) - 1 - int(time.Minute/status.Step)
	const sampleAge = time.Minute + status.Step // maximum age of g.History[minuteAgo]
	return minuteAgo >= 0 && g.Jobs.Waiting > g.History[minuteAgo] && g.Jobs.OldestSeconds > sampleAge.Seconds() && g.isSaturated()
}

func (g *Group) workersIn(state WorkState) (all []string) {
	for _, w := range g.Workers {
		if w.State == state {
			all = append(all, w.Name)
		}
	}
	return all
}

func (g *Group) withJobList(state WorkState, why, do string) Assessment {
	host := cmp.Or(g.StoredAt...)
	return Assessment{
		State: state, Why: why, Do: do + " To list the jobs with their errors, run this on " + name(host) + ":",
		Command: command("parley outbox ls --agent %s --node %s", host, g.Name),
	}
}

func isTagGroup(group string) bool { return strings.Contains(group, "=") }

func clampInt(n uint64) int { return int(min(n, math.MaxInt32)) }
