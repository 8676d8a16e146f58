package status

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestEveryMemberIsCheckedEquallyOften(t *testing.T) {
	members := make([]cluster.Member, 100)
	for i := range members {
		members[i] = cluster.Member{Name: fmt.Sprintf("node%03d", i), Status: cluster.Alive}
	}
	checked := make(map[string]int)
	for _, self := range members {
		for _, m := range choose(members, self.Name, cluster.Alive, maxAlive) {
			checked[m.Name]++
		}
	}
	for _, m := range members {
		if checked[m.Name] != maxAlive {
			t.Errorf("%s is checked by %d nodes, want maxAlive", m.Name, checked[m.Name])
		}
	}
}

func TestChecksDoNotGrowWithLeaves(t *testing.T) {
	var all []cluster.Member
	for i := range 1000 {
		all = append(all, cluster.Member{Name: fmt.Sprintf("leaf%03d", i), Status: cluster.Alive, Leaf: true})
	}
	for i := range 10 {
		all = append(all, cluster.Member{Name: fmt.Sprint("node", i), Status: cluster.Alive})
	}
	if peers := peersToCheck(all, "node3", cluster.Reach{}); len(peers) != 9 {
		t.Errorf("a member checks %d nodes, want 9", len(peers))
	}
	peers := peersToCheck(all, "leaf007", cluster.Reach{Leaf: true, Homes: []string{"node4", "node8"}})
	if len(peers) != 2+leafSample || peers[0].Name != "node4" || peers[1].Name != "node8" || peers[2].Leaf || peers[3].Leaf {
		t.Errorf("a leaf checks %v, want its two homes and then a sample of members", peers)
	}
}

func TestMembershipIsBounded(t *testing.T) {
	var all []cluster.Member
	for i := range 300 {
		m := cluster.Member{Name: fmt.Sprintf("node%03d", i), Status: cluster.Alive, Leaf: i%3 == 1}
		if i%3 == 2 {
			m.Status = cluster.Left
		}
		all = append(all, m)
	}
	view := membershipOf(all, "node294")
	if got := fmt.Sprint(view.Alive[:3], len(view.Alive), view.Truncated); got != "[node294 node297 node000] 64 true" {
		t.Error(got)
	}
}

func TestUnheardTopicsAreBounded(t *testing.T) {
	var r Reporter
	for i := range 1000 {
		r.NoListener("node1", fmt.Sprint("once", i))
		r.NoListener("node1", "often")
	}
	if all := r.recentUnheard(); len(all) != maxUnheard || all[maxUnheard-1].Messages != 1000 {
		t.Errorf("got %v, want maxUnheard topics, the last with 1000 messages", all)
	}
}

func TestTrouble(t *testing.T) {
	streak := func(failed, notNow int, lasted, quiet time.Duration) Handler {
		last := time.Now().Add(-quiet)
		return Handler{FailedInARow: failed, NotNowInARow: notNow, FailingSince: last.Add(-lasted), LastFailureAt: last}
	}
	running := streak(9, 0, time.Minute, 2*time.Minute)
	slow, oneJob := streak(3, 0, 2*time.Hour, 59*time.Minute), streak(9, 0, time.Minute, 0)
	running.Running, slow.Running, oneJob.FewJobs = 1, 1, true
	for name, c := range map[string]struct {
		h    Handler
		want Trouble
	}{
		"new":                      {Handler{}, ""},
		"a few failures":           {streak(4, 0, time.Second, 0), ""},
		"many failures":            {streak(5, 0, 0, 0), Failing},
		"slow failures":            {streak(3, 0, time.Minute, 2*time.Minute), Failing},
		"old failures":             {streak(9, 0, time.Minute, Recent), ""},
		"a long job since then":    {running, ""},
		"an hour for each failure": {slow, Failing},
		"retries of one job":       {oneJob, Retrying},
		"not now for a moment":     {streak(0, 50, time.Second, 0), ""},
		"not now for a while":      {streak(1, 5, time.Minute, 0), NotNow},
		"not now no more":          {streak(0, 50, time.Minute, time.Minute), ""},
		"one crash":                {Handler{Crashes: 9, CrashesInARow: 1, Starting: 1}, Starting},
		"many crashes":             {Handler{CrashesInARow: 3, Starting: 1}, Crashing},
	} {
		if got := c.h.trouble(); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestLongestReportFits(t *testing.T) {
	long := strings.Repeat("<", 255)
	h := Handler{Topics: []string{long, long, long, long, long}, Trouble: Failing, LastFailure: strings.Repeat(long, 20) + " the cause"}
	var r Report
	for range maxHandlers {
		r.Handlers = append(r.Handlers, h.forReport(func(string) bool { return false }))
	}
	b, _ := encodeWithin(maxReport, &r)
	got, err := parseReport(b)
	if err != nil || len(got.Handlers)+got.MoreHandlers != maxHandlers || !strings.HasSuffix(got.Handlers[0].LastFailure, "the cause") {
		t.Errorf("report of %d bytes: got error %v; want every handler counted and the end of LastFailure kept", len(b), err)
	}
}

func TestLongestBacklogFits(t *testing.T) {
	var r Report
	jobs := &r.Backlog
	for range backlog.MaxGroups {
		jobs.Groups = append(jobs.Groups, backlog.Group{Name: "@k=" + strings.Repeat("<", 255)})
	}
	b, _ := encodeWithin(maxReport, &r)
	got, err := parseReport(b)
	if err != nil || got.Backlog.Incomplete != backlog.TooManyGroups {
		t.Errorf("report of %d bytes: got error %v; want a backlog marked as TooManyGroups", len(b), err)
	}
}

func TestHistoryIsTruncatedBeforeBacklog(t *testing.T) {
	var r Report
	activity := &backlog.Activity{Loads: make(map[string]backlog.Load), History: make(map[string][]uint64)}
	jobs := &r.Backlog
	r.Activity = activity
	for i := range backlog.MaxGroups {
		group := fmt.Sprint("@group-", i)
		jobs.Groups = append(jobs.Groups, backlog.Group{Name: group})
		activity.Loads[group] = backlog.Load{Slots: 1}
		for step := range Steps {
			activity.History[group] = append(activity.History[group], 1e9+uint64(step))
		}
	}
	b, _ := encodeWithin(maxReport, &r)
	got, err := parseReport(b)
	if err != nil {
		t.Fatal(err)
	}
	if kept := got.Backlog; len(kept.Groups) != backlog.MaxGroups || len(got.Activity.Loads) != backlog.MaxGroups {
		t.Errorf("groups or loads were dropped before the history: %q", kept.Incomplete)
	}
	if history := got.Activity.History["@group-0"]; len(history) != Steps/2 || history[len(history)-1] != 1e9+Steps-1 {
		t.Errorf("want the recent half of the history, got %v", history)
	}
}

func FuzzReport(f *testing.F) {
	fuzzing.Add(f, []byte(`{"version":"v1.0.0","begun":"2026-01-02T03:04:05Z","links":[{"peer":"a","instance":"7","udp":"open"}],"later":1}`))
	fuzzing.Add(f, []byte(`{"begun":"2026-01-02T03:04:05+24:00"}`))
	fuzzing.Add(f, []byte(`{"handlers":[{"topics":["a"],"trouble":"later","failing_since":"2026-01-02T03:04:05Z"}],"maps":[{"name":"m","conflict":"why"}],"disk":{"free":1},"reload":{"refused":true}}`))
	fuzzing.Add(f, []byte(`{"reach":{"addr":"10.0.0.1:1","bound":"","leaf":true,"homes":["a"],"dial_back":{"seen_as":"fe80::1%eth0"}}}`))
	fuzzing.Add(f, []byte(`{"membership":{"alive":["a"],"missing":[{"name":"c","since":"2026-01-02T03:04:05Z"}]},"stores":[{"name":"outbox","damaged_files":["/a"]}]}`))
	fuzzing.Add(f, []byte(`{"backlog":{"groups":[{"group":"@w","waiting":1,"oldest_seconds":1.5}],"incomplete":"why"}}`))
	fuzzing.Add(f, []byte(`{"backlog":{"outbox_at":"a,b,c"},"replication":{"leader":"a","servers":[{"name":"a","state":"lagging","lag":2}]}}`))
	fuzzing.Add(f, []byte(`{"outbox_usage":{"groups":["@w"],"denials":[{"server":"a","kinds":"outbox","topic":"t"}]}}`))
	fuzzing.Add(f, []byte(`{"activity":{"loads":{"@w":{"slots":2,"rate":0.5,"trouble":"frozen"}},"history":{"@w":[1,2]}}}`))
	fuzzing.Add(f, []byte(`null`))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := parseReport(b)
		if err != nil {
			return
		}
		if _, err := json.Marshal(Answer{Report: r}); err != nil || len(r.Links) > maxList {
			t.Fatalf("accepted %d links: %v", len(r.Links), err)
		}
	})
}
