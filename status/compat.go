package status

import (
	"slices"

	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// noPeer is a Query.Peer that matches no node. Backlog queries set it so that an older release, which ignores
// wireQuery.Backlog and sends its whole report, skips the slow port checks.
const noPeer = "-"

// reasonOfOlderNode returns w.Why, corrected for older releases, which describe a group without workers as an offline
// receiver.
func reasonOfOlderNode(w Waiting) string {
	if isGroup(w.Node) && w.Why == wiretext.ReceiverOffline {
		return wiretext.NoWorkers
	}
	return w.Why
}

// backlogOfOlderNode returns a substitute for the backlog that an older release does not report. It is marked as
// incomplete unless that node's outbox is empty.
func backlogOfOlderNode(r *Report) *backlog.Report {
	isUsed := func(l Limit) bool { return (l.Name == "outbox_bytes" || l.Name == "dead_letter_bytes") && l.Used > 0 }
	if slices.ContainsFunc(r.Limits, isUsed) {
		return &backlog.Report{Incomplete: backlog.OlderVersion}
	}
	return new(backlog.Report)
}

// SetMaps sets the function that lists the node's maps. The function may be called concurrently.
//
// Deprecated:
// Internal to Parley. Use [cluster.Map.Synced] to detect conflicting map options.
func (r *Reporter) SetMaps(list func() []Map) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listMaps = list
}
