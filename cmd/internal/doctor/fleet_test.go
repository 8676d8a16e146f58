package doctor

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/outbox"
)

func TestViewSummarizesALargeFleet(t *testing.T) {
	e := &evidence{now: time.Now(), self: "server"}
	e.nodes = append(e.nodes, &node{Name: "server", Status: cluster.Alive, self: true})
	e.nodes[0].Report = new(status.Report)
	for i := range 10_000 {
		n := &node{Name: fmt.Sprint("dev-", i), Addr: "10.0.0.1:7946", Status: cluster.Alive, Leaf: true}
		switch {
		case i == 9_999:
			n.Report = &status.Report{DeadLetters: 1}
		case i%10 == 0:
			n.Status = cluster.Failed
		default:
			n.skipped = true
		}
		e.nodes = append(e.nodes, n)
	}
	e.index()
	v := e.view(Query{})
	if len(v.Members) != 1+listedLeaves || v.Unlisted[cluster.Alive]+v.Unlisted[away] != 10_000-listedLeaves {
		t.Errorf("got %d listed nodes and the unlisted counts %v, want only listedLeaves leaves listed", len(v.Members), v.Unlisted)
	}
	if !slices.ContainsFunc(v.Members, func(m Member) bool { return m.Name == "dev-9999" && m.Finding == "dead_letters" }) {
		t.Errorf("the leaf with a finding is not listed:\n%s", rows(v))
	}
	if want := "9001 nodes alive, 1000 away; 2 reported, 8999 not queried: increase --timeout to query all leaves."; v.Summary != want {
		t.Errorf("the summary is %q, want %q", v.Summary, want)
	}
	if lines := strings.Count(rows(v), "\n"); lines > 20 {
		t.Errorf("the findings take %d lines, want at most 20", lines)
	}
	if b, _ := json.Marshal(v); len(b) > 100<<10 {
		t.Errorf("the view takes %d bytes, want at most 100 KiB", len(b))
	}
}

func TestOptionalQueriesAreSkippedWhenTimeRunsShort(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(2)
		x := NewExaminer(s.nodes[1], "")
		defer x.Close()
		for range maxAsking { // other queries are slow
			x.slots <- struct{}{}
		}
		time.AfterFunc(25*time.Second, func() { <-x.slots })
		required, optional := &entry{done: make(chan struct{})}, &entry{done: make(chan struct{})}
		done := required.done
		peer, _ := s.nodes[1].Cluster.Member("node2")
		ctx, cancel := context.WithTimeout(s.Context(), 30*time.Second)
		defer cancel()
		x.askAll(ctx, []query{{node: peer, entry: optional, optional: true}, {node: peer, entry: required}})
		<-done
		x.mu.Lock()
		defer x.mu.Unlock()
		if !optional.skipped || required.Report == nil {
			t.Errorf("got %+v for the optional query and %+v for the required one, want only the optional one skipped", optional.result, required.result)
		}
	})
}

// fleetOfWorkers returns a server that stores jobs for 200 groups, and 10,000 leaves that are their workers. The leaves
// that a live view would ask have reported.
func fleetOfWorkers(t *testing.T) *evidence {
	const groups, workers = 200, 50
	e := &evidence{now: time.Now(), self: "server", groups: make(map[string][]string)}
	var leaves []cluster.Member
	reports := make(map[string]*status.Report) // by node; the workers of a group share one
	simulate(t, func(s *site) {
		alone := func(_ int, c *parley.Config) { c.Seeds = nil }
		s.start(1, alone, stores(s, 1))
		s.start(2, alone, on(2, func(c *parley.Config) { c.Handler = parley.Limit(4, parley.NewMux()) }))
		report := func(i int) *status.Report {
			r, err := friend.Of(s.nodes[i]).Status().Report(s.Context(), status.Query{})
			s.check(err)
			r.Waiting, r.Membership, r.Reach = nil, status.Membership{}, nil // these would contradict the invented fleet
			return r
		}
		for g := range groups {
			group := fmt.Sprintf("@group-%03d", g)
			storeJobs(s, 1, group, 1, outbox.Options{})
			s.check(s.nodes[2].Enter(group))
			shared := report(2)
			s.check(s.nodes[2].Cluster.Exit(group))
			for w := range workers {
				name := fmt.Sprintf("dev-%03d-%02d", g, w)
				leaves = append(leaves, cluster.Member{Name: name, Addr: "10.0.0.1:7946", Status: cluster.Alive, Leaf: true, Since: e.now})
				e.groups[group], reports[name] = append(e.groups[group], name), shared
			}
		}
		time.Sleep(status.Steps*status.Step + time.Second) // until after the sample that completes the history
		reports[e.self] = report(1)
		jobs := reports[e.self].Backlog.Groups
		for i := range jobs {
			jobs[i].Running, jobs[i].OldestSeconds = workers, 3
		}
	})
	interleaveGroups(leaves, e.groups)
	server := cluster.Member{Name: e.self, Status: cluster.Alive, Since: e.now}
	for i, m := range slices.Insert(leaves, 0, server) {
		n := &node{Member: m, self: i == 0, skipped: i > listedLeaves}
		if !n.skipped {
			n.Report = reports[m.Name]
		}
		e.nodes = append(e.nodes, n)
	}
	e.index()
	return e
}

func TestWorkOfALargeFleet(t *testing.T) {
	v := fleetOfWorkers(t).view(Query{Live: true, Work: true})
	if len(v.Work.Groups) != 200 {
		t.Fatalf("got %d groups, want 200", len(v.Work.Groups))
	}
	for _, g := range v.Work.Groups {
		if g.State != flowing || len(g.History) != status.Steps || g.Size != 50 || g.Reported == 0 || len(g.Workers) != 10 || g.Workers[0].Load == nil {
			t.Fatalf("every group should have a sample of its workers, with those that have reported first: %+v", g)
		}
	}
	if b, _ := json.Marshal(v); len(b) > 400<<10 {
		t.Errorf("the view takes %d bytes, want at most 400 KiB", len(b))
	}
}
