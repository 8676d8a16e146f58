package doctor

import (
	"context"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/testutil/browsertest"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// pageViews returns a series of views of one cluster in which faults accumulate.
func pageViews(t *testing.T) map[string]View {
	views := make(map[string]View)
	simulate(t, func(s *site) {
		configure := func(i int, c *parley.Config) {
			c.Cluster.Tags = map[string]string{"zone": []string{"fra", "nyc"}[i/5]}
			c.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		}
		s.net.Add(simnet.Fault{Latency: 40 * time.Millisecond, Hits: func(a, b netip.Addr) bool { return a.As4()[3]/5 != b.As4()[3]/5 }})
		s.start(1, configure, on(1, func(c *parley.Config) {
			c.DataDir, c.Outbox.MaxBytes, c.Outbox.MaxMessage = s.TempDir(), 100_000, 70_000
		}))
		views["alone"] = s.examine(1, Query{Work: true})
		for i := 2; i <= 6; i++ {
			s.start(i, configure)
		}
		work := func(seconds int) {
			for i := range seconds {
				for range 1 + i/15%4 {
					_ = s.nodes[1].Mail.Push(s.Context(), "node4", "metrics", nil)
					_ = s.nodes[2].Mail.Send(s.Context(), "node1", "orders", nil)
				}
				time.Sleep(time.Second)
			}
		}
		work(300)
		views["well"] = s.examine(1, Query{Work: true})
		views["well"].Members[1].RTT = 26 // one slow probe is not a finding

		s.kill(4)
		s.drop(func(from, to int, port string) bool { return from == 2 && to == 3 && port == "gossip" })
		_, err := s.nodes[1].Outbox.Put(s.Context(), "node4", "logs", make([]byte, 60_000), outbox.Options{})
		s.check(err)
		storeJobs(s, 1, "@video", 37, outbox.Options{})
		storeJobs(s, 1, "@mail", 5, outbox.Options{At: time.Now().Add(time.Hour)})
		work(45)
		views["died"] = s.examine(1, Query{Work: true})

		s.firewall.Store(nil)
		s.start(4, configure)
		s.cut(5)
		views["cut"] = s.examine(1, Query{Work: true})

		s.alter(3, hostileReport)
		v := s.examine(1, Query{Work: true})
		v.Members[1].Name, v.Members[1].Tags = hostile, map[string]string{"note": hostile} // gossip would reject the name
		v.Backlog.Uncounted = hostile
		v.Work.Groups[0].Name, v.Work.Groups[0].StoredAt = hostile, []string{hostile}
		v.Work.Groups[0].Workers = []Worker{{Name: hostile, State: hostile}}
		v.Work.Queues = []Queue{{Node: hostile, StoredAt: []string{hostile}, Why: hostile}}
		v.Replication = &replication.Status{Leader: hostile, Servers: []replication.Server{{Name: hostile, State: hostile, Problem: hostile}}}
		views["hostile"] = v
	})
	simulate(t, func(s *site) {
		withLeaf(s)
		views["leaf"] = s.examine(1, Query{Work: true})
		s.cut(3)
		views["away"] = s.examine(1, Query{Work: true})
	})
	e := &evidence{now: time.Now(), self: "node0"}
	for i := range 600 {
		rtt := time.Duration(300+i%17*i%23*20) * time.Microsecond << (i % 3 * 4)
		n := &node{Name: fmt.Sprint("node", i), Addr: "127.1.0.1:7946", Status: cluster.Failed, Since: e.now, self: i == 0}
		if i != 77 {
			n.Status, n.Report, n.trip = cluster.Alive, &status.Report{Version: "v1.4.0"}, cluster.RoundTrip{Last: rtt, Median: rtt}
		}
		e.nodes = append(e.nodes, n)
	}
	e.index()
	views["large"] = e.view(Query{Work: true})
	return views
}

func TestPageInChromium(t *testing.T) {
	testwait.LongOnly(t)
	b, views := &browser{browsertest.New(t)}, pageViews(t)
	var state atomic.Value
	state.Store("alone")
	server := httptest.NewServer(Page(func(context.Context, Query) View { return views[state.Load().(string)] }))
	defer server.Close()
	b.Call("Page.navigate", object{"url": server.URL})
	becomes := func(next, headline string) { // the page refreshes on its own timer
		t.Helper()
		state.Store(next)
		b.Shows("h1", headline)
		b.checkLayout(next)
	}
	becomes("alone", "1 node, healthy")
	becomes("well", "6 nodes, all healthy")
	if keys := b.Eval("document.querySelector('#keys').textContent"); keys != "" {
		t.Errorf("the headline calls all nodes healthy, and the legend reads %q", keys)
	}
	b.Shows("#flows", "push")
	b.Shows("#work", "No groups, and no stored messages are waiting.")
	b.press("Tab", 9, "")
	b.press("ArrowLeft", 37, "")
	b.Shows("#say", "usually in 81 ms")

	becomes("died", "node4 has failed")
	b.Shows("#todo", "parley members --forget --name node4")
	b.Shows("#reach", "relayed")
	b.Shows("#queues", "the receiver is offline")
	b.Shows("#groups", "@video")
	b.Shows("#uncounted", "node4 (offline)")
	b.Shows("#limits", "outbox bytes")
	if focus := b.Eval("document.activeElement.id"); focus != "pic" {
		t.Errorf("an update moved the focus to %q", focus)
	}
	b.Eval("document.querySelector('#keys button').focus()")
	for _, want := range []float64{1, 6} {
		b.press("Enter", 13, "\r")
		if got := b.Eval("document.querySelectorAll('#list tr').length - 1"); got != want {
			t.Errorf("the filter leaves %v nodes, want %v", got, want)
		}
	}

	becomes("cut", "node5 and node6 are unreachable")
	b.Shows("#todo", "zone=nyc")
	becomes("hostile", "The certificate of <img src=x")
	b.Shows("#list", `\u001b[2J\u202e`)
	b.Eval("document.querySelector('#groups button').click()")
	for _, part := range []string{"#groups .title button", "#groups .workers", "#queues", "#replicas"} {
		b.Shows(part, "<img src=x")
	}
	b.checkLayout("hostile")
	if b.Eval(`document.images.length > 0 || /[\x1b\u202e]/.test(document.documentElement.textContent)`) != false {
		t.Error("text of another node became markup or control characters")
	}
	becomes("leaf", "3 nodes, all healthy")
	b.Shows("#list", "leaf at node")
	if b.Eval("document.querySelector('#todo li') === null") != true {
		t.Error("a healthy cluster shows something to do")
	}
	b.Eval("document.querySelector('#note-count').click()")
	b.Shows("#notes", "node3 is a leaf")
	b.Shows("#list", "call-back")
	becomes("away", "2 nodes, all healthy")
	b.Shows("#keys", "1 away")
	becomes("large", "node77 has failed")
	b.Shows("#list", "Show all 600")

	server.Close()
	becomes("lost", "node0 is not responding")
}
