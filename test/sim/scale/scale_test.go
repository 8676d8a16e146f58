//go:build integration && unix

package scale

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

var (
	columns  = flag.String("columns", "", "clusters to measure, such as parley/sim/100,memberlist/real/400")
	only     = flag.String("scenarios", "", "scenarios to run after the start; default all")
	idleTime = flag.Duration("idle", time.Minute, "how long a simulated cluster idles")
	limit    = flag.Duration("limit", 3*time.Minute, "how long the nodes may take to agree")
)

var rows = []struct{ key, title string }{
	{"start", "all start within 10 s; then until every list is complete"},
	{"change", "a service changes, until a node knows (p99)"},
	{"kill", "`kill -9`, until a node knows (p99)"},
	{"quarter", "a quarter killed at once, until all agree"},
	{"idle", "live nodes listed as failed, idle"},
	{"starve", "the same with a tenth starved; a node's traffic"},
	{"failed", "the same in the whole run"},
	{"cpu", "idle node: share of a core"},
	{"traffic", "idle node: traffic, in and out"},
	{"memory", "idle node: heap and stacks"},
	{"restart", "a tenth restarts in a minute: longest absence from a list"},
	{"cut", "cut in halves for two minutes, until healed"},
	{"broadcast", "reliable broadcast of 1 KiB (p99)"},
	{"best-effort", "100 best-effort broadcasts per second (p99)"},
	{"state", "a key of a shared map changes, until a node has it (p99)"},
	{"state cut", "halves of that map agree, after their members do"},
	{"state idle", "idle map: a node's traffic"},
	{"state change", "a change of 100 B: a node's traffic"},
}

func TestScale(t *testing.T) {
	if *columns == "" {
		t.Skip(`no -columns; "make scale" measures all`)
	}
	names := strings.Split(*columns, ",")
	cells := make([]map[string]string, len(names))
	for i, name := range names {
		var system, clock string
		var nodes int
		_, err := fmt.Sscan(strings.ReplaceAll(name, "/", " "), &system, &clock, &nodes)
		if err != nil || nodes < 10 || system != "parley" && system != "memberlist" || clock != "sim" && clock != "real" {
			t.Fatalf("column %q: want parley|memberlist/sim|real/NODES, with ten nodes or more", name)
		}
		cells[i] = make(map[string]string)
		t.Run(name, func(t *testing.T) {
			w := &world{bare: system == "memberlist", cells: cells[i], slots: make([]*instance, nodes), byID: make(map[string]*instance)}
			if clock == "real" {
				w.run(t)
				return
			}
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(2 * time.Minute) // wait for memberlist's timers, so that its goroutines exit
				w.net = simnet.New(1)
				w.run(t)
			})
		})
	}
	fmt.Printf("| | %s |\n| --- |%s\n", strings.Join(names, " | "), strings.Repeat(" ---: |", len(names)))
	for _, row := range rows {
		fmt.Printf("| %s |", row.title)
		for _, column := range cells {
			fmt.Printf(" %s |", column[row.key])
		}
		fmt.Println()
	}
}

func (w *world) run(t *testing.T) {
	w.t = t
	failed := 0
	reset := func() { w.locked(func() { failed, w.tally = failed+w.wronglyFailed, tally{} }) }
	defer func() {
		reset()
		w.cells["failed"] = strconv.Itoa(failed)
		if failed > 0 && !w.bare && w.net != nil {
			t.Errorf("live nodes were listed as failed %d times", failed)
		}
		for slot := range w.slots {
			w.kill(slot)
		}
		w.wg.Wait()
	}()
	for i, s := range scenarios {
		if s.simOnly && w.net == nil || i > 0 && *only != "" && !slices.Contains(strings.Split(*only, ","), s.name) {
			continue
		}
		before := cpuTime()
		s.run(w)
		reset()
		t.Logf("%s took %.0f s of CPU; so far %d wrongly failed, %q", s.name, (cpuTime() - before).Seconds(), failed, w.cells)
	}
}
