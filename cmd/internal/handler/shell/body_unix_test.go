//go:build unix

package shell

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
)

// beyondAnyPipe is a size that resizePipe never asks for.
const beyondAnyPipe = 3 << 20

// The test runs itself as the parent process. The command kills that parent, and reads its input only after the test
// has seen the parent exit.
func TestBodyIsWholeAfterTheParentIsKilled(t *testing.T) {
	const line = `exec 3<&0; (kill -9 $PPID; read go <ended; wc -c <&3 >count) & wait`
	if size, isParent := strings.CutPrefix(os.Args[len(os.Args)-1], "body="); isParent {
		n, _ := strconv.Atoi(size)
		_, err := Output(t.Context(), line, make([]byte, n), 0)
		t.Fatalf("the parent was not killed: %v", err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	sizes := []int{0, 3}
	if runtime.GOOS == "linux" {
		sizes = append(sizes, 64<<10+1, 1<<20)
	}
	for _, size := range sizes {
		t.Chdir(t.TempDir())
		mustRun(t, "mkfifo ended count", nil)
		want := strconv.Itoa(size)
		parent := exec.CommandContext(t.Context(), self, "-test.run=^"+t.Name()+"$", "body="+want)
		if out, err := parent.CombinedOutput(); parent.ProcessState == nil || parent.ProcessState.Exited() {
			t.Fatalf("the parent ended with %v: %s", err, out)
		}
		if got := bytes.TrimSpace(mustRun(t, "echo >ended; cat count", nil)); string(got) != want {
			t.Errorf("the command read %s bytes, want %s", got, want)
		}
	}
}

func TestBodyOfAnySizeComesThroughAPipe(t *testing.T) {
	t.Parallel()
	for _, size := range []int{0, 4, 1 << 20, beyondAnyPipe} {
		body := bytes.Repeat([]byte("abcd"), size/4)
		if got := mustRun(t, "test -p /dev/stdin && cat /dev/stdin", body); !bytes.Equal(got, body) {
			t.Errorf("got %d bytes, which are not the body of %d", len(got), size)
		}
	}
}

func mustRun(t *testing.T, line string, body []byte) []byte {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, err := Output(ctx, line, body, beyondAnyPipe)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	return out
}
