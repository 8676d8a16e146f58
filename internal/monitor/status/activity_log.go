package status

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/backlog"
)

// rateSteps is the number of samples that backlog.Load.Rate covers.
const rateSteps = int(time.Minute / Step)

// activityLog records the backlog and the progress of each group once per Step. It is safe for concurrent use.
type activityLog struct {
	mu        sync.Mutex
	sampledAt time.Time
	history   map[string][]uint64 // see backlog.Activity.History

	// progress is by group. Entries remain after the node leaves a group, as the Messenger's counters do.
	progress map[string]*progress
}

type progress struct {
	samples  []handledAt // oldest first
	finished uint64      // handled and failed messages at the latest sample
	activeAt time.Time   // the latest sample at which the node was idle or had finished a message
}

type handledAt struct {
	time    time.Time
	handled uint64
}

func (l *activityLog) init() {
	l.sampledAt, l.history, l.progress = time.Now(), make(map[string][]uint64), make(map[string]*progress)
}

func (l *activityLog) record(groups []backlog.Group, loads map[string]backlog.Load) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordBacklogLocked(groups)
	now := time.Now()
	for group, load := range loads {
		p := l.progressLocked(group)
		if finished := load.Handled + load.Failed; finished != p.finished || load.Running == 0 {
			p.finished, p.activeAt = finished, now
		}
		p.samples = appendBounded(p.samples, handledAt{now, load.Handled}, rateSteps+1)
	}
	l.sampledAt = now
}

func (l *activityLog) recordBacklogLocked(groups []backlog.Group) {
	for group, history := range l.history {
		l.history[group] = appendBounded(history, 0, Steps)
	}
	busiest, _ := backlog.Busiest(groups)
	for _, g := range busiest {
		if history := l.history[g.Name]; history != nil {
			history[len(history)-1] = g.Waiting
		} else if g.Waiting > 0 && len(l.history) < backlog.MaxGroups {
			l.history[g.Name] = []uint64{g.Waiting}
		}
	}
	maps.DeleteFunc(l.history, func(_ string, history []uint64) bool { return slices.Max(history) == 0 })
}

// progressLocked returns the progress of a group. If the node has joined the group since the latest sample, the
// progress restarts at that sample.
func (l *activityLog) progressLocked(group string) *progress {
	p := l.progress[group]
	if p == nil {
		p = &progress{samples: []handledAt{{}}}
		l.progress[group] = p
	}
	if last := p.samples[len(p.samples)-1]; last.time.Before(l.sampledAt) {
		p.samples, p.activeAt = []handledAt{{l.sampledAt, last.handled}}, l.sampledAt
	}
	return p
}

func (l *activityLog) pace(group string, load backlog.Load) (rate, quietSeconds float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.progressLocked(group)
	rate = float64(increase(p.samples[0].handled, load.Handled)) / max(time.Since(p.samples[0].time).Seconds(), 1)
	if load.Running > 0 && load.Handled+load.Failed == p.finished {
		quietSeconds = time.Since(p.activeAt).Seconds()
	}
	return math.Round(100*rate) / 100, math.Floor(quietSeconds)
}

func (l *activityLog) backlogHistory() map[string][]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make(map[string][]uint64, len(l.history))
	for group, history := range l.history {
		all[group] = slices.Clone(history)
	}
	return all
}
