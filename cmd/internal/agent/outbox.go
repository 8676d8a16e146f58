package agent

import (
	"cmp"
	"log/slog"
	"maps"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/outbox"
)

func (a *Agent) dataDir() string {
	dir := a.cfg.Cluster.DataDir
	if abs, err := filepath.Abs(dir); dir != "" && err == nil {
		return abs
	}
	return dir
}

func (a *Agent) Logger() *slog.Logger { return a.log }

func (a *Agent) outboxes() []*outbox.Outbox {
	var all []*outbox.Outbox
	if a.parts.Outbox != nil {
		all = append(all, a.parts.Outbox)
	}
	if a.hosted != nil {
		all = append(all, a.hosted.box)
	}
	return all
}

func (a *Agent) logBacklog() {
	if box := a.outboxInfo(); box != nil && box.Waiting+box.Delayed > 0 {
		a.log.Info("messages remain in the outbox for the next agent that uses this data directory",
			"messages", box.Waiting, "receivers", box.Receivers, "delayed", box.Delayed)
	}
}

func (a *Agent) boxStats(stats map[string]any) {
	if a.parts.Outbox != nil {
		stats["outbox"] = storeStats(a.parts.Outbox.Stats())
	}
	for _, box := range friend.Of(a.parts).Status().Outboxes() {
		if box != a.parts.Outbox {
			stats["shared_outbox"] = storeStats(box.Stats())
		}
	}
	if a.parts.Inbox != nil {
		stats["inbox"] = storeStats(a.parts.Inbox.Stats())
	}
}

func storeStats(stats any) map[string]any {
	fields := snake(stats).(map[string]any)
	maps.DeleteFunc(fields, func(_ string, value any) bool { return value == "" })
	return fields
}

func (a *Agent) disabledStore() (cause string) {
	for _, box := range a.outboxes() {
		cause = cmp.Or(cause, box.Stats().Disabled)
	}
	if a.parts.Inbox != nil && cause == "" {
		cause = a.parts.Inbox.Stats().Disabled
	}
	return cause
}

// outboxInfo sums up the outboxes on this agent's disk. It omits a replicated outbox, whose jobs do not depend on this agent.
func (a *Agent) outboxInfo() *api.OutboxInfo {
	if a.parts.Outbox == nil {
		return nil
	}
	s := a.parts.Outbox.Stats()
	if a.hosted != nil {
		s = friend.Of(a.parts).Status().OutboxStats()
	}
	limit := preset.OutboxBytes * uint64(len(a.outboxes()))
	return &api.OutboxInfo{
		Waiting: s.Pending, Receivers: s.Receivers, Bytes: s.PendingBytes + s.DeadBytes, Limit: limit, SetAside: s.Dead,
		Delayed: s.Delayed, Results: s.Results, ResultBytes: s.ResultBytes,
	}
}
