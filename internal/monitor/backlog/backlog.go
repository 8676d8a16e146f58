// Package backlog describes the stored jobs and the workers of each group, on one node or in a whole cluster.
package backlog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/text/display"
)

// MaxGroups limits the groups whose jobs, load and history a node reports. The live page shows the node's load in
// further groups as unknown.
const MaxGroups = 256

// Jobs counts stored jobs. Each job is in exactly one of the first four counts.
type Jobs struct {
	Waiting uint64 `json:"waiting"` // due, but not assigned to a worker
	Delayed uint64 `json:"delayed"`
	Running uint64 `json:"running"`
	Dead    uint64 `json:"dead"`

	// Isolated counts the waiting and running jobs that must run alone, because their workers have crashed twice.
	Isolated uint64 `json:"isolated,omitempty"`

	// OldestSeconds is the longest time that a job has waited for a worker, excluding backoff. It is an age rather than
	// a timestamp, to avoid clock skew.
	OldestSeconds float64 `json:"oldest_seconds"`
}

func (j *Jobs) Add(other Jobs) {
	j.Waiting += other.Waiting
	j.Delayed += other.Delayed
	j.Running += other.Running
	j.Dead += other.Dead
	j.Isolated += other.Isolated
	j.OldestSeconds = max(j.OldestSeconds, other.OldestSeconds)
}

func (j Jobs) Total() uint64 { return j.Waiting + j.Delayed + j.Running + j.Dead }

type Group struct {
	Name string `json:"group"` // with its "@"
	Jobs
	IsolatedAt []string  `json:"isolated_at,omitempty"` // the workers that are running an isolated job, or are reserved for one
	Rejected   bool      `json:"rejected,omitempty"`    // no worker accepts the jobs of some topic
	LastUsed   time.Time `json:"-"`                     // when the group last had a job; zero if it has had none since startup
}

// Merge adds up the groups that have the same name, and returns them sorted by name. It reorders its argument.
func Merge(groups []Group) (merged []Group) {
	slices.SortFunc(groups, func(a, b Group) int { return cmp.Or(cmp.Compare(a.Name, b.Name), b.LastUsed.Compare(a.LastUsed)) })
	for _, g := range groups {
		if last := len(merged) - 1; last >= 0 && merged[last].Name == g.Name {
			merged[last].Add(g.Jobs)
			merged[last].IsolatedAt = append(merged[last].IsolatedAt, g.IsolatedAt...)
			merged[last].Rejected = merged[last].Rejected || g.Rejected
		} else {
			g.IsolatedAt = slices.Clone(g.IsolatedAt)
			merged = append(merged, g)
		}
	}
	return merged
}

// Busiest splits groups into the MaxGroups with the most jobs, and the rest. Ties are broken in favor of recently
// used groups. It reorders its argument.
func Busiest(groups []Group) (busiest, rest []Group) {
	slices.SortStableFunc(groups, func(a, b Group) int {
		return cmp.Or(cmp.Compare(b.Total(), a.Total()), b.LastUsed.Compare(a.LastUsed))
	})
	n := min(len(groups), MaxGroups)
	return groups[:n], groups[n:]
}

// Reasons why some of a node's jobs may not be counted.
const (
	NoResponse    = "no response"
	Offline       = "offline"
	NoLeader      = "no leader"
	NotQueried    = "not queried"
	Unreadable    = "unreadable outbox"
	TooManyGroups = "too many groups"
)

type Report struct {
	Groups     []Group `json:"groups,omitempty"`
	Incomplete string  `json:"incomplete,omitempty"` // why jobs may be missing from Groups
	OutboxAt   string  `json:"outbox_at,omitempty"`  // the host or the servers of the shared outbox that the node uses
	HasShared  bool    `json:"has_shared,omitempty"` // Groups includes the shared outbox
}

type Summary struct {
	Groups    []Group `json:"groups,omitempty"`    // sorted by name
	Uncounted string  `json:"uncounted,omitempty"` // the nodes whose jobs may be missing, as in "web1, web2 (offline)"
}

// Summarize adds up reports, which are keyed by node.
func Summarize(reports map[string]Report) Summary {
	var groups []Group
	byReason := make(map[string][]string)
	for _, node := range slices.Sorted(maps.Keys(reports)) {
		r := reports[node]
		groups = append(groups, r.Groups...)
		if r.Incomplete != "" {
			byReason[r.Incomplete] = append(byReason[r.Incomplete], node)
		}
	}
	absent := absentServers(reports)
	for _, server := range slices.Sorted(maps.Keys(absent)) {
		reason := absent[server]
		byReason[reason] = append(byReason[reason], display.Word(server))
	}
	var uncounted []string
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		uncounted = append(uncounted, fmt.Sprintf("%s (%.40s)", display.Some(byReason[reason]), reason))
	}
	return Summary{Groups: Merge(groups), Uncounted: strings.Join(uncounted, "; ")}
}

func absentServers(reports map[string]Report) map[string]string {
	counted := make(map[string]bool)
	for _, r := range reports {
		if r.HasShared {
			for _, server := range replication.Servers(r.OutboxAt) {
				counted[server] = true
			}
		}
	}
	absent := make(map[string]string)
	for _, r := range reports {
		// While the servers are being changed, the old and the new list overlap.
		servers := replication.Servers(r.OutboxAt)
		if slices.ContainsFunc(servers, func(server string) bool { return counted[server] }) {
			continue
		}
		for _, server := range servers {
			if len(servers) > 1 {
				absent[server] = NoLeader
			} else if _, isListed := reports[server]; !isListed {
				// A shared outbox's host that has left sends no report, but still holds its jobs.
				absent[server] = cmp.Or(absent[server], Offline)
			}
		}
	}
	return absent
}
