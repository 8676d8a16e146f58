package status

import (
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/failing"
)

// recordActivity samples the backlog and the load of each group. It reads only memory, so a hung disk cannot block
// it.
func (r *Reporter) recordActivity() {
	var groups []backlog.Group
	for _, box := range r.outboxes.all() {
		groups = append(groups, friend.Of(box.Outbox).GroupCounts()...)
	}
	r.activity.record(backlog.Merge(groups), r.groupLoads())
}

func (r *Reporter) groupLoads() map[string]backlog.Load {
	loads := make(map[string]backlog.Load)
	for group, s := range r.parts.Mail.GroupStats() {
		loads[group] = backlog.Load{
			Slots: s.Slots, Busy: s.Running, Running: friend.Of(r.parts.Mail).RunningFor(group), Senders: s.Waiting,
			Handled: s.Handled, Failed: s.Failed,
		}
	}
	return loads
}

// reportActivity returns the activity for a report. handlers must be sorted with the most severe Trouble first.
func (r *Reporter) reportActivity(handlers []Handler) *backlog.Activity {
	r.mu.Lock()
	scope := r.scope
	r.mu.Unlock()
	loads := r.groupLoads()
	for _, h := range handlers {
		if h.Trouble != Crashing || h.Subscribes {
			continue
		}
		for _, group := range h.Groups {
			if _, isListed := loads[group]; !isListed {
				// A crashing handler leaves its groups, but this node must still be reported as one of their workers.
				loads[group] = backlog.Load{}
			}
		}
	}
	a := &backlog.Activity{Loads: make(map[string]backlog.Load), History: r.activity.backlogHistory()}
	for _, group := range first(backlog.MaxGroups, slices.Sorted(maps.Keys(loads))) {
		load := loads[group]
		load.Unlimited = load.Slots == 0 && !scope.isAgent
		load.Rate, load.QuietSeconds = r.activity.pace(group, load)
		applyHandlers(&load, scope.handlersOf(group, handlers))
		a.Loads[group] = load
	}
	return a
}

// handlerScope decides which handlers serve a group; see Reporter.SetAgentGroups.
type handlerScope struct {
	isAgent     bool
	agentGroups []string
}

func (s handlerScope) handlersOf(group string, all []Handler) (serving []Handler) {
	isOfNode := !s.isAgent || strings.Contains(group, "=") || slices.Contains(s.agentGroups, group)
	for _, h := range all {
		takesMessages := !h.Subscribes && h.EventHandler == 0
		if takesMessages && (isOfNode || slices.Contains(h.Groups, group)) {
			serving = append(serving, h)
		}
	}
	return serving
}

func applyHandlers(load *backlog.Load, handlers []Handler) {
	outOfService := 0
	for _, h := range handlers {
		inService := h.Ready
		if h.Trouble == failing.Frozen {
			inService = 0
		}
		if !h.Down { // load.Slots already excludes a handler that is down
			outOfService += max(h.Slots-max(inService, h.Running), 0)
		}
		failsOtherWork := (h.Trouble == Failing || h.Trouble == Retrying) && load.Failed == 0
		if load.Trouble == "" && !failsOtherWork {
			load.Trouble = string(h.Trouble)
		}
	}
	load.Free = max(load.Slots-load.Busy-outOfService, 0)
}

// shortenActivity drops the older half of each history, or half of the loads if no history is left. It returns false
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
