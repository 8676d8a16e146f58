package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestRunningJobIsShownAndCancelled(t *testing.T) {
	e := api.OutboxEntry{ID: "@pool/1", Node: "@pool", Member: "b", State: api.StateWaiting, MaybeHandled: true, RunningSince: new(time.Now())}
	if row := outboxRow(&e); row[1].text != "running" || !strings.HasPrefix(row[7].text, "b has been running it for ") {
		t.Errorf("got row %v, want the state running and the member that runs it", row)
	}
	if text := removedText(e.ID, &e); !strings.Contains(text, "could not be canceled, so b may still handle it") {
		t.Errorf("got %q, want a warning that b may still handle the job", text)
	}
	e.Cancelled = true
	if text := removedText(e.ID, &e); !strings.Contains(text, "canceled its handler at b") {
		t.Errorf("got %q, want a note that the handler was canceled", text)
	}
}
