//go:build unix

package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

func TestInfoOfAnotherNode(t *testing.T) {
	report := &status.Report{
		Handlers: []status.Handler{
			{Topics: []string{"job"}, Groups: []string{"@pool"}, Slots: 4, Ready: 4, Trouble: status.NotNow, NotNowInARow: 7, LastFailure: "no database"},
			{Trouble: status.Crashing},
			{Trouble: status.Crashing, Worker: true, LastCrash: "no memory"},
		},
		Reload:      status.Reload{Time: time.Now(), Refused: true},
		DeadLetters: 2,
	}
	var text strings.Builder
	for _, row := range nodeRows(nodeInfo{Name: "node2", Report: report}) {
		text.WriteString(row[0].text + ": " + row[1].text + "\n")
	}
	for _, want := range []string{
		"handler: for job in @pool, 4 of 4 slots ready", "7 messages in a row not handled: no database",
		"it cannot run: see the node's log for the error", "it keeps crashing: no memory", "reload: rejected", "outbox: 2 dead letters",
	} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("no %q in\n%s", want, &text)
		}
	}
}
