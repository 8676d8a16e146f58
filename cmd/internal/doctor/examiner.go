package doctor

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Query configures an examination of a cluster.
type Query struct {
	// Live is for a view that is redrawn periodically. It refreshes some of the oldest reports and waits only
	// briefly. Without Live, all nodes recheck their ports, and Examine waits for them.
	Live bool `json:"live,omitempty"`

	Node   string `json:"node,omitempty"`   // only findings that involve this node
	Gather bool   `json:"gather,omitempty"` // for a bug report: include the raw reports, and omit tags

	// Report requests only the report of Node, instead of a diagnosis.
	Report bool `json:"report,omitempty"`

	// Public is for unauthenticated readers. Like Gather, it omits the errors of handlers and reloads, which may
	// quote bodies and files.
	Public bool `json:"-"`

	// Work asks for View.Work, which only the live page shows.
	Work bool `json:"-"`
}

const (
	askTimeout = 7 * time.Second // covers a dial that times out, a relay, and the peer's check of unresponsive ports
	maxAsking  = 64              // limit on concurrent queries

	// A query's timeout is askTimeout + askTrips*RTT, up to maxAskTime. RTT is the longest round-trip time that this
	// node has measured.
	askTrips   = 10
	maxAskTime = 25 * time.Second

	// unknownRTTTime is added to a query's timeout if the peer is a leaf or this node has measured no round trips.
	unknownRTTTime = 8 * time.Second

	// callBackTime is the timeout for checking the route to a leaf whose query has failed.
	callBackTime = 2 * time.Second

	// maxDialBacks limits the test of whether members can dial a leaf. In a cluster with more leaves, not every leaf
	// runs the test, because it takes seconds per leaf and keeps members busy.
	maxDialBacks = 32

	// maxSpliced is how many other leaves a leaf queries. It is low because each query uses a relayed connection, and
	// homes relay only a few per leaf.
	maxSpliced = 32

	// listedLeaves limits the leaves that a View lists. A member queries that many, and more only if time allows and
	// the view is not live.
	listedLeaves = 256

	// Live views query liveBatch nodes per liveInterval, however many viewers there are.
	liveBatch    = 16
	liveInterval = 1500 * time.Millisecond
	liveWait     = 500 * time.Millisecond
	liveGap      = 30 * time.Second // after this time without a live view, cached reports are outdated
)

// Examiner collects the status reports of a cluster through one node, and turns them into a [View]. It queries nodes
// only on demand, and is safe for concurrent use.
type Examiner struct {
	node    *parley.Node
	cluster string
	slots   chan struct{}   // semaphore for queries in progress
	ctx     context.Context // cancelled by Close
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu      sync.Mutex
	entries map[string]*entry // by name, for live members
	renewed time.Time         // when queries were last started

	examining int // calls of collect in progress
	discard   *time.Timer
}

// An entry is the state of the queries to one instance of a node.
type entry struct {
	instance uint64
	ended    time.Time     // when the latest query finished
	done     chan struct{} // closed when the query in progress finishes; nil if there is none
	result
}

// result is the outcome of a query. It is zero until the first query finishes.
type result struct {
	status.Answer
	err  error
	via  string
	ping time.Duration // round-trip time over the query's connection

	stalled bool // the node is a leaf that connects, but does not finish its handshake
	skipped bool // the node was not asked
}

func (r result) timedOut() bool { return errors.Is(r.err, context.DeadlineExceeded) }

func NewExaminer(node *parley.Node, cluster string) *Examiner {
	x := &Examiner{node: node, cluster: cluster, slots: make(chan struct{}, maxAsking)}
	x.ctx, x.cancel = context.WithCancel(context.Background())
	return x
}

func (x *Examiner) Close() {
	x.mu.Lock()
	x.cancel() // under the lock, so that no query starts during Wait
	if x.discard != nil {
		x.discard.Stop()
	}
	x.mu.Unlock()
	x.wg.Wait()
}

// Examine queries the nodes and returns the diagnosis. If ctx is done first, it diagnoses the reports that have
// arrived, and View.Pending counts the others.
func (x *Examiner) Examine(ctx context.Context, q Query) View {
	e := x.collect(ctx, q)
	e.index()
	v := e.view(q)
	v.Cluster, v.Flows = x.cluster, friend.Of(x.node).Status().Flows()
	return v
}

func (x *Examiner) collect(ctx context.Context, q Query) *evidence {
	if q.Live {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, liveWait)
		defer cancel()
	}
	x.mu.Lock()
	x.examining++
	x.mu.Unlock()
	defer x.discardLater()
	begun := time.Now()
	for _, done := range x.renew(ctx, q) {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	e := &evidence{now: time.Now(), self: x.node.Name(), focus: q.Node, events: friend.Of(x.node).Status().Events()}
	members, trips := x.node.Cluster.Members(), x.node.Cluster.RoundTrips()
	e.selfIsLeaf, e.groups = x.node.Cluster.Reach().Leaf, x.node.Cluster.Groups()
	e.failed = findLostNodes(members)
	e.selfIsCutOff = friend.Of(x.node.Cluster).IsCutOff()
	router := friend.Of(x.node.Cluster).Router()
	e.whyHomeless = router.HomeError()
	if id := x.node.Cluster.Identity(); id != nil {
		e.invited = invitationsOf(friend.Of(id).Charter.State(), e.now)
	}
	x.mu.Lock()
	for _, m := range members {
		n := &node{Member: m, route: display.RouteTo(router, m.Name), trip: trips[m.Name], self: m.Instance == x.node.Cluster.Instance()}
		if known := x.entries[m.Name]; known != nil && known.instance == m.Instance && n.alive() && (q.Live || !known.ended.Before(begun)) {
			n.result = known.result
		}
		if n.trip.Samples == 0 && !n.self && (m.Leaf || e.selfIsLeaf) { // leaves are not probed, so use the ping
			n.trip = cluster.RoundTrip{Last: n.ping, Median: n.ping}
		}
		if q.Gather {
			n.Tags = nil
		}
		if (q.Gather || q.Public) && n.Report != nil {
			n.Report = withoutErrors(n.Report)
		}
		e.nodes = append(e.nodes, n)
	}
	x.mu.Unlock()
	for _, n := range e.nodes {
		if !n.alive() {
			n.lastCertificate, n.hasExpired = router.ManualCertificate(n.Name)
		}
	}
	e.forgotten = make(map[string]bool)
	for n := range e.reporters {
		for _, m := range n.Membership.Missing {
			e.forgotten[m.Name] = router.Forgotten(m.Name)
		}
	}
	return e
}

// Report asks one node, and returns a View that has only this member and its report.
// The errors are those of status.Reporter.Ask.
func (x *Examiner) Report(ctx context.Context, name string) (View, error) {
	answer, err := friend.Of(x.node).Status().Ask(ctx, name, status.Query{})
	if err != nil {
		return View{}, err
	}
	m, _ := x.node.Cluster.Member(name)
	return View{
		Now: time.Now(), Node: x.node.Name(), Cluster: x.cluster, Reports: map[string]status.Answer{name: answer},
		Members:     []Member{{Name: name, Addr: m.Addr, Status: m.Status, Since: m.Since, Tags: m.Tags, Leaf: m.Leaf, Homes: m.Homes}},
		Replication: answer.Report.Replication,
	}, nil
}
