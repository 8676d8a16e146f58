package cli

import (
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
)

func handlerCell(h api.Handler) cell {
	name := "a program"
	if h.Command != "" {
		name = quote(h.Command)
	}
	scope := runner.Scope{Topics: h.Topics, Groups: h.Groups, Subscribes: h.Subscribes}
	var text strings.Builder
	text.WriteString(sprintf("%s for %s, %d of %s ready", name, scope, h.Ready, counted(h.Parallel, "slot")))
	for _, part := range []struct {
		n    int
		what string
	}{{h.Starting, "starting"}, {h.Outdated, "to be replaced"}, {h.Running, "running"}, {h.Waiting, "waiting"}} {
		if part.n > 0 {
			text.WriteString(sprintf(", %d %s", part.n, part.what))
		}
	}
	switch failing := h.FailedInARow + h.NotNowInARow; {
	case !h.FrozenSince.IsZero():
		return cell{sprintf("%s; frozen for %s: its process is suspended or blocked", text.String(), short(time.Since(h.FrozenSince))), red}
	case h.Error != "" && time.Now().Before(h.Retry):
		return cell{sprintf("%s; next attempt in %s: %s", text.String(), short(time.Until(h.Retry)), h.Error), red}
	case h.Down:
		return cell{sprintf("%s; it cannot run: %s", text.String(), h.Error), red}
	case h.Full:
		return cell{text.String() + "; its queue is full", yellow}
	case failing > 0:
		return cell{sprintf("%s; %s in a row not handled, last error: %s", text.String(), counted(failing, "message"), h.LastFailure), yellow}
	case h.Error != "":
		return cell{sprintf("%s; %s, last error: %s", text.String(), counted(h.Failures, "restart"), h.Error), yellow}
	}
	return cell{text.String(), plain}
}

func eventHandlerCell(h api.EventHandler) cell {
	text := sprintf("%s, %s", quote(h.Command), counted(h.Runs, "successful run"))
	if !h.RunningSince.IsZero() {
		text += ", running for " + age(h.RunningSince)
	}
	colour := plain
	if h.FailedInARow > 0 {
		colour = yellow
	}
	if !h.FailingSince.IsZero() {
		text, colour = text+"; no success for "+age(h.FailingSince), red
	}
	if h.FailedInARow > 0 {
		text += sprintf("; %s in a row, last error: %s", counted(h.FailedInARow, "failure"), h.Error)
	}
	return cell{text, colour}
}

func checkHandlersUp(info api.Info) error {
	for _, h := range info.Handlers {
		if h.Configured && !h.CameUp {
			return api.NewFault(api.CodeUnreachable, "", sprintf("%s is not ready: a handler has not started: %s", info.Name, handlerCell(h).text), nil)
		}
	}
	return nil
}

// Subscribers get a different label, because they do not receive direct sends.
func labelUnlessSubscriber(label string, subscribes bool) string {
	if subscribes {
		return "subscriber"
	}
	return label
}
