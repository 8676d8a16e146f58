package shell

import (
	"os"
	"strconv"
	"strings"
	"testing"
)

// The kernel kills only a direct child when this process is killed.
func TestSingleProgramIsADirectChild(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"cat /proc/self/stat", "exec cat /proc/self/stat", `  cat "$FILE" 2>/dev/null # a comment`} {
		out, err := Output(t.Context(), line, nil, 4096, "FILE=/proc/self/stat")
		if fields := strings.Fields(string(out)); err != nil || fields[3] != strconv.Itoa(os.Getpid()) {
			t.Errorf("%s: got %q, %v", line, out, err)
		}
	}
}

func TestSetsidKeepsItsShell(t *testing.T) {
	t.Parallel()
	if got := withoutShell("setsid ./job"); got != "setsid ./job" {
		t.Errorf("got %q, which ends before the job does", got)
	}
}
