package status

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/backlog"
	"github.com/parley-mesh/parley/internal/failing"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/unicast"
)

// rateSteps is the number of samples that backlog.Load.Rate covers.
const rateSteps = int(time.Minute / Step)

// activityLog records the backlog and the progress of each group once per Step.
type activityLog struct {
	mu       sync.Mutex
	history  map[string][]uint64 // see backlog.Activity.History
	progress map[string]*progress
}

// progress is the recent work of this node for one group.
type progress struct {
	samples  []handledAt // oldest first
	finished uint64      // handled and failed messages at the latest sample
	activeAt time.Time   // the latest sample at which the node was idle or had finished a message
}

type handledAt struct {
	time    time.Time
	handled uint64
}

// recordActivity takes a sample. It reads only memory, so a hung disk cannot block it.
func (r *Reporter) recordActivity() {
	var groups []backlog.Group
	for _, box := range r.outboxes.all() {
		groups = append(groups, friend.Of(box.Outbox).GroupCounts()...)
	}
	r.activity.record(backlog.Merge(groups), r.parts.Mail.GroupStats())
}

func (l *activityLog) record(groups []backlog.Group, stats map[string]unicast.GroupStats) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordBacklogLocked(groups)
	l.recordProgressLocked(stats)
}

func (l *activityLog) recordBacklogLocked(groups []backlog.Group) {
	if l.history == nil {
		l.history = make(map[string][]uint64)
	}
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

func (l *activityLog) recordProgressLocked(stats map[string]unicast.GroupStats) {
	maps.DeleteFunc(l.progress, func(group string, _ *progress) bool {
		_, isWorker := stats[group]
		return !isWorker
	})
	now := time.Now()
	for group, s := range stats {
		p := l.progressLocked(group, s)
		if finished := s.Handled + s.Failed; finished != p.finished || s.Running == 0 {
			p.finished, p.activeAt = finished, now
		}
		p.samples = appendBounded(p.samples, handledAt{now, s.Handled}, rateSteps+1)
	}
}

// progressLocked returns the progress of a group, which starts with the given statistics if it is new.
func (l *activityLog) progressLocked(group string, s unicast.GroupStats) *progress {
	if l.progress == nil {
		l.progress = make(map[string]*progress)
	}
	if l.progress[group] == nil {
		now := time.Now()
		l.progress[group] = &progress{samples: []handledAt{{now, s.Handled}}, finished: s.Handled + s.Failed, activeAt: now}
	}
	return l.progress[group]
}

// report returns the current activity. handlers must be sorted with the most severe Trouble first.
func (l *activityLog) report(stats map[string]unicast.GroupStats, handlers []Handler) *backlog.Activity {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := &backlog.Activity{Loads: make(map[string]backlog.Load), History: make(map[string][]uint64)}
	for group, history := range l.history {
		a.History[group] = slices.Clone(history)
	}
	for _, group := range first(backlog.MaxGroups, slices.Sorted(maps.Keys(stats))) {
		s := stats[group]
		load, p := loadOf(s, handlersOf(group, handlers)), l.progressLocked(group, s)
		seconds := max(time.Since(p.samples[0].time).Seconds(), 1)
		load.Rate = math.Round(100*float64(gain(p.samples[0].handled, s.Handled))/seconds) / 100
		if s.Running > 0 && s.Handled+s.Failed == p.finished {
			load.QuietSeconds = math.Floor(time.Since(p.activeAt).Seconds())
		}
		a.Loads[group] = load
	}
	return a
}

// handlersOf returns the handlers that receive the messages of a group. If no handler has entered the group, the node
// is in it by a tag or by its own configuration, and all of its handlers do.
func handlersOf(group string, all []Handler) []Handler {
	var entered, others []Handler
	for _, h := range all {
		switch {
		case h.Subscribes, h.EventHandler > 0:
		case slices.Contains(h.Groups, group):
			entered = append(entered, h)
		default:
			others = append(others, h)
		}
	}
	if len(entered) > 0 {
		return entered
	}
	return others
}

func loadOf(s unicast.GroupStats, handlers []Handler) backlog.Load {
	load := backlog.Load{Slots: s.Slots, Busy: s.Running, Senders: s.Waiting, Handled: s.Handled, Failed: s.Failed}
	outOfService := 0
	for _, h := range handlers {
		inService := h.Ready
		if h.Trouble == failing.Frozen {
			inService = 0
		}
		outOfService += max(h.Slots-max(inService, h.Running), 0)
		failsOtherWork := (h.Trouble == Failing || h.Trouble == Retrying) && s.Failed == 0
		if load.Trouble == "" && !failsOtherWork {
			load.Trouble = string(h.Trouble)
		}
	}
	load.Free = max(s.Slots-s.Running-outOfService, 0)
	return load
}

// shortenActivity drops the older half of each history, or half of the loads if no history is left. It reports false
// if there is nothing to drop.
func shortenActivity(a *backlog.Activity) bool {
	if a == nil || len(a.History)+len(a.Loads) == 0 {
		return false
	}
	if len(a.History) == 0 {
		for _, group := range slices.Sorted(maps.Keys(a.Loads))[len(a.Loads)/2:] {
			delete(a.Loads, group)
		}
	}
	for group, history := range a.History {
		a.History[group] = history[(len(history)+1)/2:]
	}
	maps.DeleteFunc(a.History, func(_ string, history []uint64) bool { return len(history) == 0 })
	return true
}

// exceedsLimits reports whether a peer's activity is larger than any that a Reporter produces.
func exceedsLimits(a *backlog.Activity) bool {
	for _, history := range a.History {
		if len(history) > Steps {
			return true
		}
	}
	return max(len(a.Loads), len(a.History)) > backlog.MaxGroups
}
