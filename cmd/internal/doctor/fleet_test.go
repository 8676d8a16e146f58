package doctor

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/status"
)

func TestViewSummarizesALargeFleet(t *testing.T) {
	e := &evidence{now: time.Now(), self: "server"}
	e.nodes = append(e.nodes, &node{Member: cluster.Member{Name: "server", Status: cluster.Alive, OnePort: true}, self: true})
	e.nodes[0].Report = new(status.Report)
	for i := range 10_000 {
		n := &node{Member: cluster.Member{Name: fmt.Sprint("dev-", i), Addr: "10.0.0.1:7946", Status: cluster.Alive, Leaf: true}}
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
		t.Errorf("%d nodes are listed, and %v are not", len(v.Members), v.Unlisted)
	}
	if !slices.ContainsFunc(v.Members, func(m Member) bool { return m.Name == "dev-9999" && m.Finding == "dead_letters" }) {
		t.Errorf("the leaf with a finding is not listed:\n%s", rows(v))
	}
	if want := "9001 nodes alive, 1000 away; 2 reported, 8999 not queried: increase --timeout to query all leaves."; v.Summary != want {
		t.Errorf("the summary is %q, want %q", v.Summary, want)
	}
	if lines := strings.Count(rows(v), "\n"); lines > 20 {
		t.Errorf("the findings take %d lines", lines)
	}
	if b, _ := json.Marshal(v); len(b) > 100<<10 {
		t.Errorf("the view takes %d bytes", len(b))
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
			t.Errorf("the optional query has %+v, and the required one %+v", optional.result, required.result)
		}
	})
}
