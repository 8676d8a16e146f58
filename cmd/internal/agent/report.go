package agent

import (
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

func (a *Agent) feedReports() {
	friend.Of(a.parts).Status().SetListening(a.listensTo)
	friend.Of(a.parts).Status().SetAgentGroups(a.cfg.Groups)
	friend.Of(a.parts).Status().SetHandlers(func() (all []status.Handler) {
		for _, h := range a.handlerStates() {
			all = append(all, reportedHandler(h))
		}
		return append(all, a.eventHandlers.failing()...)
	})
	friend.Of(a.parts).Status().SetMaps(a.reportedMaps)
	friend.Of(a.parts).Status().SetReload(func() status.Reload {
		last := a.lastReload()
		if last == nil {
			return status.Reload{}
		}
		return status.Reload{Time: last.Time, Refused: last.Error != "", Error: last.Error}
	})
}

// reportedHandler describes h for other nodes, omitting its command line.
func reportedHandler(h api.Handler) status.Handler {
	topics := h.Topics
	if len(topics) == 0 {
		topics = []string{"*"}
	}
	reported := status.Handler{
		Topics: topics, Groups: h.Groups, Subscribes: h.Subscribes, Worker: h.Worker,
		Slots: h.Parallel, Ready: h.Ready, Starting: h.Starting, Running: h.Running, Handled: h.Handled, Failed: h.Failed,
		Down: h.Down, Crashes: h.Failures, CrashesInARow: h.FailuresInARow, LastCrash: withoutCommand(h.Error, h.Command),
		FailedInARow: h.FailedInARow, NotNowInARow: h.NotNowInARow, FailingSince: h.FailingSince, FewJobs: h.FewJobs,
		LastFailure: withoutCommand(h.LastFailure, h.Command), LastFailureAt: h.LastFailureAt,
	}
	switch {
	case !h.FrozenSince.IsZero():
		reported.Trouble, reported.FailingSince = failing.Frozen, h.FrozenSince
	case h.Full:
		reported.Trouble = failing.Full
	}
	return reported
}

// withoutCommand redacts command from an error text if the command has arguments. Shell errors may quote the command
// line.
func withoutCommand(text, command string) string {
	if !strings.Contains(command, " ") {
		return text
	}
	return strings.ReplaceAll(text, command, "COMMAND")
}
