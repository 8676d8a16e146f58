package doctor

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/protocol"
)

// Work shows whether jobs and stored messages are flowing.
type Work struct {
	Groups         []Group `json:"groups,omitempty"` // groups with a problem first, then by name
	UnlistedGroups int     `json:"unlisted_groups,omitempty"`

	Queues         []Queue `json:"queues,omitempty"` // stuck queues first, then by name
	UnlistedQueues int     `json:"unlisted_queues,omitempty"`

	// NodeDeadLetters counts the dead letters that were addressed to single nodes.
	NodeDeadLetters uint64 `json:"node_dead_letters,omitempty"`

	// SharedUncounted means that no report covers the shared outbox, so its jobs are missing from all counts. The outbox
	// may be down, or just unreachable from the examining node.
	SharedUncounted bool `json:"shared_uncounted,omitempty"`
}

type Group struct {
	Name string `json:"group"`
	Assessment

	Jobs     backlog.Jobs `json:"jobs"`
	StoredAt []string     `json:"stored_at,omitempty"` // some of the nodes whose outboxes hold the jobs
	History  []uint64     `json:"history,omitempty"`   // see backlog.Activity.History
	Shed     uint64       `json:"shed,omitempty"`      // calls that were shed during the current overload

	Size     int      `json:"size"`              // the number of workers
	Reported int      `json:"reported"`          // the number of workers included in Busy, Free, Slots and Rate
	Workers  []Worker `json:"workers,omitempty"` // workers with a problem first; truncated for a large group

	Busy      int     `json:"busy"`
	Free      int     `json:"free"`
	Slots     int     `json:"slots"`
	Unlimited bool    `json:"unlimited,omitempty"` // some worker has no limit, which Free and Slots cannot express
	Rate      float64 `json:"rate"`

	runningAtWorkers int // messages of this group at the workers that have reported
	isolatedAt       []string
	isRejected       bool // see backlog.Group.Rejected
	outboxHasWorker  bool // an outbox knows of a worker, even if the examining node does not
	absence          workerAbsence
}

type Worker struct {
	Name    string        `json:"name"`
	State   WorkState     `json:"state"`
	Problem bool          `json:"problem,omitempty"`
	Load    *backlog.Load `json:"load,omitempty"` // nil if the node has not reported it
}

// Queue sums the messages that outboxes hold for one node.
type Queue struct {
	Node     string    `json:"node"`
	StoredAt []string  `json:"stored_at"` // some of the nodes whose outboxes hold the messages
	Messages uint64    `json:"messages"`
	Oldest   time.Time `json:"oldest,omitzero"`
	Why      string    `json:"why"`
	Stuck    bool      `json:"stuck,omitempty"`
}

// These limits keep a View small enough to fetch every two seconds. Entries with a problem are listed first, and the
// rest are only counted.
const (
	listedGroups = 1000
	listedQueues = 100
	listedStores = 8

	// listedWorkers is divided among all groups. Each group's share is clamped to the two limits below.
	listedWorkers   = 2000
	minGroupWorkers = 5
	maxGroupWorkers = 100
)

// work describes every group that has workers, jobs or shed calls. stored is the backlog of the cluster.
func (e *evidence) work(stored backlog.Summary) (w Work) {
	w.SharedUncounted = hasSharedOutbox(e) && !slices.ContainsFunc(e.nodes, (*node).hasSharedJobs)
	overloads := e.overloadedReceivers()
	groups := e.groupsByName(stored, overloads)
	workers := e.workersByGroup(groups)
	for _, g := range sorted(groups) {
		g.addWorkers(workers[g.Name])
		g.absence = e.absenceOf(g.Name)
		g.assess(overloads)
		if w.SharedUncounted && !g.Problem && !g.isRunning() {
			g.State = unknownState // it looks idle, but may have a backlog
		}
		w.Groups = append(w.Groups, *g)
	}
	slices.SortStableFunc(w.Groups, func(a, b Group) int { return trueFirst(a.Problem, b.Problem) })
	w.Groups, w.UnlistedGroups = truncate(w.Groups, listedGroups)
	perGroup := min(max(listedWorkers/max(len(w.Groups), 1), minGroupWorkers), maxGroupWorkers)
	for i := range w.Groups {
		g := &w.Groups[i]
		g.Workers, _ = truncate(g.Workers, perGroup)
		g.StoredAt, _ = truncate(g.StoredAt, listedStores)
	}
	w.Queues, w.UnlistedQueues = truncate(e.queues(), listedQueues)
	w.NodeDeadLetters = e.nodeDeadLetters()
	return w
}

// groupsByName returns all groups with their jobs, but without their workers.
func (e *evidence) groupsByName(stored backlog.Summary, overloads map[string]overloadedReceiver) map[string]*Group {
	groups := make(map[string]*Group)
	named := func(name string) *Group {
		if groups[name] == nil {
			groups[name] = &Group{Name: name}
		}
		return groups[name]
	}
	for name := range e.groups {
		named(name)
	}
	for _, jobs := range stored.Groups {
		g := named(jobs.Name)
		g.Jobs, g.isolatedAt, g.isRejected = jobs.Jobs, jobs.IsolatedAt, jobs.Rejected
	}
	for to, r := range overloads {
		if protocol.IsGroup(to) && r.Calls >= minShedCalls {
			named(to).Shed = r.Calls
		}
	}
	for n := range e.reporters {
		for name := range n.activity().Loads {
			named(name)
		}
		for _, jobs := range n.Report.Backlog.Groups {
			g := named(jobs.Name)
			g.StoredAt = append(g.StoredAt, n.Name)
		}
		for _, w := range n.Waiting {
			if g := groups[w.Node]; g != nil && !hasNoWorkers(w.Why) && !isSenderCutOff(w.Why) {
				g.outboxHasWorker = true
			}
		}
	}
	for n := range e.reporters {
		for name, history := range n.activity().History {
			if g := groups[name]; g != nil {
				g.History = backlog.AddHistory(g.History, history)
			}
		}
	}
	return groups
}

// workersByGroup returns the live nodes of each group. It uses each node's own report as well as gossip, because the
// examining node fetches long lists of groups only on demand.
func (e *evidence) workersByGroup(groups map[string]*Group) map[string][]*node {
	workers := make(map[string][]*node)
	for group, members := range e.groups {
		for _, member := range members {
			if n := e.byName[member]; n != nil && n.alive() {
				workers[group] = append(workers[group], n)
			}
		}
	}
	for _, n := range e.nodes {
		if !n.alive() {
			continue
		}
		for group := range n.activity().Loads {
			workers[group] = append(workers[group], n)
		}
		for key, value := range n.Tags {
			if group := "@" + key + "=" + value; groups[group] != nil {
				workers[group] = append(workers[group], n)
			}
		}
	}
	for group, nodes := range workers {
		slices.SortFunc(nodes, func(a, b *node) int { return strings.Compare(a.Name, b.Name) })
		workers[group] = slices.Compact(nodes)
	}
	return workers
}

func (g *Group) addWorkers(nodes []*node) {
	g.Size = len(nodes)
	for _, n := range nodes {
		load, ok := n.activity().Loads[g.Name]
		if !ok {
			g.Workers = append(g.Workers, Worker{Name: n.Name, State: stateWithoutLoad(n, g.Name)})
			continue
		}
		g.Workers = append(g.Workers, Worker{Name: n.Name, Load: &load})
		g.Reported++
		g.Busy += load.Busy
		g.runningAtWorkers += load.Running
		g.Free += load.Free
		g.Slots += load.Slots
		g.Rate += load.Rate
		g.Unlimited = g.Unlimited || load.Unlimited
	}
}

func (r result) hasSharedJobs() bool {
	return r.Report != nil && r.Report.Backlog.HasShared
}

func (n *node) activity() backlog.Activity {
	if n.Report == nil || n.Report.Activity == nil {
		return backlog.Activity{}
	}
	return *n.Report.Activity
}

func (e *evidence) queues() []Queue {
	byNode := make(map[string]Queue)
	for n := range e.reporters {
		for _, w := range n.Waiting {
			if protocol.IsGroup(w.Node) {
				continue
			}
			q := byNode[w.Node]
			q.Node, q.Messages, q.Oldest = w.Node, q.Messages+w.Messages, earlier(q.Oldest, e.local(n, w.Oldest))
			q.StoredAt, _ = truncate(append(q.StoredAt, n.Name), listedStores)
			if !q.Stuck {
				q.Why, q.Stuck = text(w.Why), w.Stuck
			}
			byNode[w.Node] = q
		}
	}
	return slices.SortedFunc(maps.Values(byNode), func(a, b Queue) int {
		return cmp.Or(trueFirst(a.Stuck, b.Stuck), cmp.Compare(a.Node, b.Node))
	})
}

func (e *evidence) nodeDeadLetters() (sum uint64) {
	for n := range e.reporters {
		jobs := n.Report.Backlog
		if jobs.Incomplete != "" {
			continue // without its group counts, dead letters for groups cannot be subtracted
		}
		dead := n.DeadLetters
		for _, g := range jobs.Groups {
			dead -= min(dead, g.Dead)
		}
		sum += dead
	}
	return sum
}

func truncate[T any](list []T, limit int) (kept []T, omitted int) {
	n := min(len(list), limit)
	return list[:n], len(list) - n
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
