// Package doctor diagnoses a cluster by comparing the reports that package status produces on each node.
//
// The agent's [Examiner] collects the reports, a table of checks derives findings from them (checks.go), and a [View]
// holds both. "parley doctor", "parley top" and the live [Page] all display a View, so they cannot disagree.
//
// Findings enclose names in backquotes. Backquotes in text from other nodes are replaced, but that text is otherwise
// unescaped, because the terminal and the page need different escaping.
package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

// View is the state of a cluster as one node sees it. Times use that node's clock, except in Reports.
type View struct {
	Now      time.Time `json:"now"`
	Node     string    `json:"node"`
	Cluster  string    `json:"cluster,omitempty"`
	Verdict  string    `json:"verdict"`         // the title of the first finding, if there is one
	Summary  string    `json:"summary"`         // how many nodes were examined
	Pending  int       `json:"pending"`         // live members that have not responded yet
	Findings []Finding `json:"findings"`        // the most severe first
	Notes    []Finding `json:"notes,omitempty"` // these affect neither the verdict nor the exit code
	Passed   []Finding `json:"passed"`          // a row for each check without a finding
	Members  []Member  `json:"members"`
	Reach    *Reach    `json:"reach"` // nil if every node reaches every other

	// Unlisted counts the leaves that Members omits in a large cluster, by Member.State. The findings still cover them.
	Unlisted map[cluster.Status]int `json:"unlisted,omitempty"`

	Backlog backlog.Summary `json:"backlog,omitzero"` // the stored jobs of all groups
	Work    Work            `json:"work,omitzero"`    // set only with Query.Work

	// Replication is the state of the replicated outbox, preferably as its leader reports it. With Query.Report, it
	// comes from Query.Node.
	Replication *replication.Status `json:"replication,omitempty"`

	// These fields describe the examining node itself.
	Flows       []status.Flow    `json:"flows"`
	Waiting     []status.Waiting `json:"waiting"`
	DeadLetters uint64           `json:"dead_letters,omitempty"`
	Limits      []meter.Limit    `json:"limits"`
	Events      []Event          `json:"events"` // most recent first

	Reports map[string]status.Answer `json:"reports,omitempty"` // with Query.Gather or Query.Report
}

type Member struct {
	Name    string            `json:"name"`
	Addr    string            `json:"addr"`
	Status  cluster.Status    `json:"status"`
	Since   time.Time         `json:"since"`
	Tags    map[string]string `json:"tags,omitempty"`
	Self    bool              `json:"self,omitempty"`
	Leaf    bool              `json:"leaf,omitempty"`
	Homes   []string          `json:"homes,omitempty"` // set for a leaf
	Away    bool              `json:"away,omitempty"`  // a leaf whose Status is failed, which is not a fault
	Route   display.Route     `json:"way,omitzero"`
	Finding string            `json:"finding,omitempty"` // the code of the worst finding about this node
	Result  Result            `json:"result,omitempty"`  // that finding's result

	RTT    float64 `json:"rtt_ms,omitempty"`
	Median float64 `json:"rtt_median_ms,omitempty"`
	Via    string  `json:"via,omitempty"` // the relay through which the node was reached

	// These fields come from the node's report.
	Version string        `json:"version,omitempty"`
	Rates   *status.Rates `json:"rates,omitempty"`
	Waiting uint64        `json:"waiting,omitempty"` // messages in its outbox
	Fullest meter.Limit   `json:"fullest,omitzero"`  // the limit that it is closest to
}

const away cluster.Status = "away"

// State returns the status to display, which is "away" instead of "failed" for a sleeping leaf.
func (m Member) State() cluster.Status {
	if m.Away {
		return away
	}
	return m.Status
}

// Event is an entry in the examining node's recent history.
type Event struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}

func (e *evidence) view(q Query) View {
	v := View{Now: e.now, Node: e.self, Reach: e.reach(), Events: e.history(), Backlog: e.backlog()}
	v.Findings, v.Notes, v.Passed = e.diagnose(q.Node)
	if q.Work {
		v.Work = e.work(v.Backlog)
	}
	worst := make(map[string]Finding)
	for _, f := range slices.Backward(v.Findings) {
		for _, name := range f.Nodes {
			worst[name] = f
		}
	}
	states, reported, skipped := make(map[cluster.Status]int), 0, 0
	for _, n := range e.nodes {
		m := e.member(n)
		m.Finding, m.Result = worst[n.Name].Code, worst[n.Name].Result
		v.Members = append(v.Members, m)
		states[m.State()]++
		switch {
		case n.Report != nil:
			reported++
			if m.Self {
				v.Waiting, v.DeadLetters, v.Limits = n.Waiting, n.DeadLetters, n.Limits
			}
		case n.skipped:
			skipped++
		case n.alive() && n.err == nil:
			v.Pending++
		}
	}
	if q.Gather {
		v.Reports = make(map[string]status.Answer)
		for n := range e.reporters {
			v.Reports[n.Name] = n.Answer
		}
	} else {
		v.Members, v.Unlisted = shorten(v.Members, q.Node)
	}
	v.Summary = display.Count(states[cluster.Alive], "node") + " alive"
	for _, state := range []cluster.Status{away, cluster.Failed, cluster.Left} {
		if states[state] > 0 {
			v.Summary += fmt.Sprintf(", %d %s", states[state], state)
		}
	}
	v.Summary += fmt.Sprintf("; %d reported", reported)
	if v.Pending > 0 {
		v.Summary += fmt.Sprintf(", %d pending", v.Pending)
	}
	if skipped > 0 {
		v.Summary += fmt.Sprintf(", %d not queried: %s", skipped, e.whySkipped(q))
	}
	v.Summary += "."
	if v.Replication = e.bestServer().replication(); v.Replication != nil && e.byName[v.Replication.Leader] != nil {
		v.Summary += " The outbox leader is " + display.Word(v.Replication.Leader) + "."
	}
	switch {
	case len(v.Findings) > 0:
		v.Verdict = v.Findings[0].Title
	case v.Pending > 0:
		v.Verdict = "No problems found so far"
	case q.Node != "":
		v.Verdict = "No problems found for " + name(q.Node)
	case skipped > 0:
		v.Verdict = "No problems found"
	case states[cluster.Alive] == 1:
		v.Verdict = "1 node, healthy"
	default:
		v.Verdict = fmt.Sprintf("%d nodes, all healthy", states[cluster.Alive])
	}
	return v
}

func (e *evidence) whySkipped(q Query) string {
	switch {
	case e.selfIsLeaf:
		return "only a full member queries all leaves"
	case q.Live:
		return `only "parley doctor" queries all leaves`
	}
	return "increase --timeout to query all leaves"
}

// shorten keeps at most listedLeaves leaves, plus this node and focus, and counts the omitted ones. It prefers leaves
// with a finding, then those that have reported, and then those that are away. The order of members does not change.
func shorten(members []Member, focus string) (listed []Member, unlisted map[cluster.Status]int) {
	rank := func(m Member) int {
		return slices.Index([]bool{m.Finding != "", m.Rates != nil, m.Away, true}, true)
	}
	leaves := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !m.Leaf || m.Self || m.Name == focus })
	if len(leaves) <= listedLeaves {
		return members, nil
	}
	slices.SortStableFunc(leaves, func(a, b Member) int { return rank(a) - rank(b) })
	unlisted = make(map[cluster.Status]int)
	omitted := make(map[string]bool)
	for _, m := range leaves[listedLeaves:] {
		unlisted[m.State()]++
		omitted[m.Name] = true
	}
	return slices.DeleteFunc(members, func(m Member) bool { return omitted[m.Name] }), unlisted
}

func (v View) DescribeUnlisted() string {
	var counts []string
	for state, count := range sorted(v.Unlisted) {
		counts = append(counts, fmt.Sprintf("%d %s", count, state))
	}
	if len(counts) == 0 {
		return ""
	}
	return "Leaves not shown: " + strings.Join(counts, ", ") + `. "parley members" lists all nodes.`
}

func (e *evidence) member(n *node) Member {
	m := Member{
		Name: n.Name, Addr: n.Addr, Status: n.Status, Since: n.Since, Tags: n.Tags, Self: n.self, Via: n.via, Version: n.version(),
		Leaf: n.Leaf, Homes: n.homes(), Away: n.away, Route: n.route,
		RTT: float64(n.trip.Last.Microseconds()) / 1000, Median: float64(n.trip.Median.Microseconds()) / 1000,
	}
	if n.Report == nil {
		return m
	}
	m.Rates = &n.Rates
	for _, w := range n.Waiting {
		m.Waiting += w.Messages
	}
	if len(n.Limits) > 0 {
		m.Fullest = slices.MaxFunc(n.Limits, func(a, b meter.Limit) int { return cmp.Compare(Percent(a), Percent(b)) })
	}
	return m
}

func Percent(l meter.Limit) float64 {
	if l.Max <= 0 {
		return 0
	}
	return 100 * float64(l.Used) / float64(l.Max)
}

const maxHistory = 10

func (e *evidence) history() (all []Event) {
	for _, event := range e.events {
		text := fmt.Sprintf("%s %s.", name(event.Node), event.Type)
		if n := e.byName[event.Node]; n != nil && n.Leaf && event.Type == cluster.EventFailed {
			text = name(event.Node) + " disconnected."
		}
		if event.Type == cluster.EventConflict {
			text = "The node at " + name(event.Addr) + " had this node's name."
		}
		all = append(all, Event{event.Time, text})
	}
	if n := e.byName[e.self]; n != nil && n.Report != nil {
		for _, r := range n.Rejections {
			all = append(all, Event{r.First, "Authentication with " + name(e.peerOf(r)) + " failed: " + words(string(r.Cause)) + "."})
		}
		for _, u := range n.Unheard {
			all = append(all, Event{u.First, "A message on " + name(u.Topic) + " found no listener."})
		}
	}
	slices.SortStableFunc(all, func(a, b Event) int { return b.Time.Compare(a.Time) })
	return all[:min(len(all), maxHistory)]
}
