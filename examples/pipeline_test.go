//go:build integration

package examples

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// While workers join and leave gracefully, every job is done exactly once.
func TestWorkersComeAndGo(t *testing.T) {
	ex := newExample(t, "pipeline")
	producer := ex.Run("produce", "node1", "--bind", "127.0.0.1:0", "--count", "1000000", "--interval", "25ms")
	addr := producer.Await(`node1 listens on (\S+)`)[1]
	worker := func(name string) *harness.Process {
		return ex.Run("work", name, "--join", addr, "--effort", "20ms")
	}
	node2, node3 := worker("node2"), worker("node3")
	node2.Await(`^did job`)
	node3.Await(`^did job`)
	node2.Interrupt()
	node2.End(0)
	node4 := worker("node4")
	node4.Await(`^did job`)
	producer.Interrupt()
	sent, _ := strconv.Atoi(producer.Await(`^the workers have all (\d+)$`)[1])
	producer.End(0)
	outs := node2.Out()
	for _, p := range []*harness.Process{node3, node4} {
		p.Interrupt()
		outs += p.End(0)
	}
	for n := 1; n <= sent; n++ {
		if did := strings.Count(outs, fmt.Sprintf("did job %d\n", n)); did != 1 {
			t.Errorf("job %d was done %d times, want once", n, did)
		}
	}
	if total := regexp.MustCompile(`(?m)^node\d did \d+ jobs$`).FindAllString(outs, -1); len(total) != 3 {
		t.Errorf("got the totals %q, want 3", total)
	}
}

// The example interoperates with "parley sp push" and "parley sp pull".
func TestPipelineWithCommandLine(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "pipeline")
	addr := ex.Agent("node1").Addr
	pull := ex.Parley("sp", "pull", "--listen", "jobs", "--count", "3")
	pull.Await(`offering jobs`)
	ex.Run("produce", "node2", "--join", addr, "--count", "3", "--interval", "1ms").End(0)
	if got := pull.End(0); got != "job 1\njob 2\njob 3\n" {
		t.Errorf("parley sp pull printed %q, want jobs 1 to 3", got)
	}

	worker := ex.Run("work", "node3", "--join", addr, "--effort", "1ms")
	worker.Await(`node3 waits for jobs`)
	push := ex.Parley("sp", "push", "--dial", "jobs")
	push.Type("1\n2\n3\n")
	push.EndOfInput()
	push.End(0)
	worker.Interrupt()
	if got := worker.End(0); got != "node3 waits for jobs\ndid 1\ndid 2\ndid 3\nnode3 did 3 jobs\n" {
		t.Errorf("the worker printed %q, want jobs 1 to 3", got)
	}
}
