package cli

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
)

func TestProgressLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var terminal strings.Builder
		line := newProgressLine(&terminal, "f", 1000<<10)
		for _, step := range []struct {
			step files.Step
			kib  int64
			idle time.Duration
			want string
		}{
			{files.StepWaiting, 0, 0, "f [............]   0% of 1000 KiB  waiting for b"},
			{files.StepChecking, 100, 0, "f [............]   0% of 1000 KiB  verifying the partial copy: 100 KiB"},
			{files.StepCopying, 400, 0, "f [####........]  40% of 1000 KiB"}, // resumed bytes do not count toward the rate
			{files.StepCopying, 500, 0, "f [######......]  50% of 1000 KiB  20 KiB/s  26s left"},
			{files.StepCopying, 500, 5 * time.Second, "f [######......]  50% of 1000 KiB  no progress for 5s"},
		} {
			time.Sleep(5 * time.Second)
			terminal.Reset()
			line.update(files.Progress{Node: "b", Nodes: 1, Step: step.step, Bytes: step.kib << 10, Idle: step.idle})
			if got := strings.TrimSpace(terminal.String()); got != step.want {
				t.Errorf("the line is %q, want %q", got, step.want)
			}
		}
		terminal.Reset()
		line.erase()
		if got := terminal.String(); strings.TrimSpace(got) != "" || !strings.HasSuffix(got, " \r") {
			t.Errorf("erase wrote %q, want only spaces and a carriage return", got)
		}
	})
}
