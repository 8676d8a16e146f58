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
		t.Error(row)
	}
	if text := removedText(e.ID, &e); !strings.Contains(text, "could not be canceled, so b may still handle it") {
		t.Error(text)
	}
	e.Cancelled = true
	if text := removedText(e.ID, &e); !strings.Contains(text, "canceled its handler at b") {
		t.Error(text)
	}
}
