package doctor

import (
	"context"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/browsertest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
)

const secretBody = "card number 4111"

// workViews returns the views of one cluster whose work stops flowing in different ways. Its three nodes pose as the
// servers of a replicated outbox.
func workViews(t *testing.T) map[string]View {
	views := make(map[string]View)
	simulate(t, func(s *site) {
		look := func(state string) { views[state] = s.examine(1, Query{Public: true, Work: true}) }
		startFarm(s)
		serve := func(view *replication.Status) {
			for i := range view.Servers {
				view.Servers[i].SyncTime = time.Duration(i+2) * time.Millisecond
			}
			for _, node := range s.nodes {
				friend.Of(node).SetReplication(func() *replication.Status { return view })
			}
		}
		serve(replicas("node1", 1, "current", "current", "current"))
		produce(s, "@pool", 3, 2*time.Minute)
		look("healthy")

		_, err := s.nodes[1].Outbox.Put(s.Context(), "@video", "job", []byte(secretBody), outbox.Options{})
		s.check(err)
		look("first-job")
		produce(s, "@video", 2, 2*time.Minute)
		look("no-workers")

		s.check(s.nodes[2].Enter("video"))
		time.Sleep(3 * time.Minute)
		flood(s, "@pool")
		look("overloaded")

		lost := replicas("node1", 0, "current", "current", "missing")
		lost.Servers[1].Lag = 7
		serve(lost)
		s.kill(3)
		time.Sleep(2 * time.Minute)
		look("lost-replica")
	})
	views["fleet"] = fleetOfWorkers(t).view(Query{Live: true, Work: true})
	return views
}

func TestWorkInChromium(t *testing.T) {
	testwait.LongOnly(t)
	b, views := &browser{browsertest.New(t)}, workViews(t)
	var state atomic.Value
	server := httptest.NewServer(Page(func(context.Context, Query) View { return views[state.Load().(string)] }))
	defer server.Close()
	open := func(next, headline string) {
		t.Helper()
		state.Store(next)
		b.Call("Page.navigate", object{"url": server.URL})
		b.Shows("h1", headline)
		b.checkLayout(next)
	}

	open("healthy", "3 nodes, all healthy")
	b.Shows("#groups", "flowing")
	b.Shows("#groups", "3 busy, 1 free")
	b.Shows("#replicas", "node1 is the leader. The outbox tolerates the failure of 1 server.")
	b.Shows("#replicas tbody tr:last-child", "4.0 ms")
	b.press("Tab", 9, "")
	b.press("Enter", 13, "\r")
	b.Shows("#groups .workers", "node3")

	// An update moves @pool down, and must leave it expanded and focused.
	state.Store("first-job")
	b.Shows("#sub", "@video needs attention")
	b.Shows("#groups tbody", "@video")
	if got := b.Eval("document.activeElement.textContent + ' ' + document.activeElement.ariaExpanded"); got != "@pool true" {
		t.Errorf("after an update, the focus is on %q, want the expanded @pool", got)
	}
	b.press(" ", 32, " ")
	if b.Eval("document.querySelector('#groups .workers') === null") != true {
		t.Error("the space bar does not collapse the group")
	}

	open("no-workers", "@video has no workers")
	b.Shows("#work-summary", "2 groups, 1 needs attention, 241 jobs waiting")
	b.Shows("#groups tbody", "no workers")
	b.Shows("#groups .advice", "parley listen --group video --exec COMMAND")
	if chart, _ := b.Eval("document.querySelector('#groups .chart title').textContent").(string); !strings.Contains(chart, "to 241") {
		t.Errorf("the chart reads %q, want it to reach 241", chart)
	}
	text, _ := b.Eval("document.body.textContent").(string)
	for _, wrong := range []string{secretBody, "offline", "no stored messages"} {
		if strings.Contains(text, wrong) {
			t.Errorf("the page shows %q", wrong)
		}
	}

	open("overloaded", "@pool is overloaded")
	b.Shows("#groups tbody", "4 busy, 0 free")
	b.Shows("#groups tbody", "calls failed")
	b.Shows("#groups .workers", "overloaded")
	b.Shows("#groups .advice", "Add workers")

	open("lost-replica", "node3 has failed")
	b.Shows("#todo", "The replicated outbox has no redundancy")
	b.Shows("#replicas", "No redundancy")
	b.Shows("#replicas tbody tr:nth-child(2)", "7 entries")
	b.Shows("#replicas tbody tr:last-child", "missing")

	open("fleet", "No problems found")
	b.Shows("#groups", "Show all 200")
	b.Eval("document.querySelector('#groups .more').click()")
	b.Shows("#groups", "@group-199")
	b.Eval("document.querySelector('#find-group').focus()")
	b.Call("Input.insertText", object{"text": "GROUP-123"})
	b.press("Tab", 9, "")
	b.press("Enter", 13, "\r")
	b.Shows("#groups .workers", "dev-123-00")
	b.Shows("#groups", "40 more workers not shown")
	b.checkLayout("fleet-search")
}
