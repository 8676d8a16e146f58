package doctor

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/unicast"
)

// This file decides which nodes an Examiner asks for their reports, and asks them.

type query struct {
	status.Query
	node       cluster.Member
	entry      *entry
	waitLonger bool // allow time for a dial-back on a high-latency link
	optional   bool // skip the query if time runs short
}

// renew starts the queries that are due, and returns channels that are closed as they finish.
func (x *Examiner) renew(ctx context.Context, q Query) (waits []chan struct{}) {
	members := slices.DeleteFunc(x.node.Cluster.Members(), func(m cluster.Member) bool { return m.Status != cluster.Alive })
	x.mu.Lock()
	defer x.mu.Unlock()
	idle := time.Since(x.renewed)
	if x.ctx.Err() != nil || q.Live && idle < liveInterval {
		return nil
	}
	kept := x.entries
	x.entries, x.renewed = make(map[string]*entry, len(members)), time.Now()
	for _, m := range members {
		e := kept[m.Name]
		if e == nil || e.instance != m.Instance || idle > liveGap && e.done == nil {
			e = &entry{instance: m.Instance}
		}
		x.entries[m.Name] = e
	}
	manyLeaves := countLeaves(members) > maxDialBacks
	required, optional := x.chooseLocked(members, q)
	var due []query
	for i, m := range slices.Concat(required, optional) {
		e := x.entries[m.Name]
		if errors.Is(e.err, status.ErrUnsupported) {
			// Do not ask again, because the node would only log another rejection.
			e.ended = time.Now()
			continue
		}
		// Exempt this node and the host of the shared outbox from the batch limit. That host may hold the whole
		// cluster's jobs.
		hasPriority := m.Name == x.node.Name() || e.hasSharedJobs()
		if q.Live && (e.done != nil || len(waits) >= liveBatch && !hasPriority) {
			continue
		}
		if e.done == nil {
			e.done = make(chan struct{})
			chosen := m.Name == q.Node || m.Name == x.node.Name()
			due = append(due, query{
				Fresh: !q.Live, DialBack: chosen || !m.Leaf || !manyLeaves,
				node: m, entry: e, waitLonger: chosen && m.Leaf, optional: i >= len(required),
			})
		}
		waits = append(waits, e.done)
	}
	x.wg.Go(func() { x.askAll(ctx, due) })
	return waits
}

func countLeaves(members []cluster.Member) (n int) {
	for _, m := range members {
		if m.Leaf {
			n++
		}
	}
	return n
}

func (x *Examiner) leafLimit() int {
	if x.node.Cluster.Reach().Leaf {
		return maxSpliced
	}
	return listedLeaves
}

// chooseLocked selects the nodes to query, and marks the rest as skipped. required is sorted with the least recently
// queried first. optional holds further leaves, to query if time allows. x.mu is held.
func (x *Examiner) chooseLocked(members []cluster.Member, q Query) (required, optional []cluster.Member) {
	var leaves []cluster.Member
	for _, m := range members {
		if m.Leaf && m.Name != x.node.Name() && m.Name != q.Node {
			leaves = append(leaves, m)
		} else {
			required = append(required, m)
		}
	}
	limit, selfIsLeaf := x.leafLimit(), x.node.Cluster.Reach().Leaf
	if len(leaves) > limit && !q.Live { // shuffle, so that repeated runs cover different leaves
		rand.Shuffle(len(leaves), func(i, j int) { leaves[i], leaves[j] = leaves[j], leaves[i] })
	}
	if len(leaves) > limit && q.Live {
		interleaveGroups(leaves, x.node.Cluster.Groups())
	}
	limit = min(limit, len(leaves))
	required = append(required, leaves[:limit]...)
	slices.SortStableFunc(required, func(a, b cluster.Member) int { return x.entries[a.Name].ended.Compare(x.entries[b.Name].ended) })
	if !q.Live && !selfIsLeaf {
		return required, leaves[limit:]
	}
	for _, m := range leaves[limit:] {
		if e := x.entries[m.Name]; e.done == nil {
			e.result, e.ended = result{skipped: true}, time.Now()
		}
	}
	return required, nil
}

// interleaveGroups orders leaves round-robin by group, so that a truncated list covers all groups. Leaves without a
// group count as one group. The order is deterministic, so that a live view keeps asking the same leaves.
func interleaveGroups(leaves []cluster.Member, groups map[string][]string) {
	groupOf := make(map[string]string) // a leaf in several groups counts for the smallest
	for group, members := range sorted(groups) {
		for _, member := range members {
			if known, ok := groupOf[member]; !ok || len(members) < len(groups[known]) {
				groupOf[member] = group
			}
		}
	}
	rank, taken := make(map[string]int, len(leaves)), make(map[string]int)
	for _, leaf := range leaves {
		rank[leaf.Name] = taken[groupOf[leaf.Name]]
		taken[groupOf[leaf.Name]]++
	}
	slices.SortStableFunc(leaves, func(a, b cluster.Member) int { return rank[a.Name] - rank[b.Name] })
}

// askAll runs the queries in order, maxAsking at a time. An optional query must start within two thirds of the
// timeout of ctx, so that its response can arrive in time.
func (x *Examiner) askAll(ctx context.Context, queries []query) {
	starting, cancel := await.Share(ctx, 2.0/3)
	defer cancel()
	for _, q := range queries {
		if !q.optional {
			x.slots <- struct{}{}
		} else if !x.takeSlot(starting) {
			x.finish(q.entry, result{skipped: true})
			continue
		}
		x.wg.Go(func() {
			defer func() { <-x.slots }()
			r := x.ask(q.node.Name, q.Query, q.waitLonger)
			r.stalled = r.err != nil && q.node.Leaf && x.stalls(q.node.Name)
			x.finish(q.entry, r)
		})
	}
}

func (x *Examiner) takeSlot(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	select {
	case x.slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (x *Examiner) finish(e *entry, r result) {
	x.mu.Lock()
	defer x.mu.Unlock()
	close(e.done)
	e.result, e.ended, e.done = r, time.Now(), nil
}

// discardLater marks a call of collect as finished, and schedules freeing the cached reports once they are outdated. A
// large cluster's reports take a lot of memory.
func (x *Examiner) discardLater() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.examining--
	if x.discard != nil {
		x.discard.Stop()
	}
	if x.ctx.Err() != nil {
		return
	}
	x.discard = time.AfterFunc(2*liveGap, func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		if x.examining == 0 {
			maps.DeleteFunc(x.entries, func(_ string, e *entry) bool { return e.done == nil })
		}
	})
}

func (x *Examiner) ask(name string, q status.Query, waitLonger bool) result {
	if waitLonger {
		return x.askWithin(maxAskTime, name, q)
	}
	limit := x.askTime(name)
	r := x.askWithin(limit, name, q)

	// A node that has just joined may only now have measured a high latency, so retry with the longer timeout.
	if longer := x.askTime(name); r.timedOut() && longer > limit+askTrips*highRTT {
		r = x.askWithin(longer, name, q)
	}
	return r
}

func (x *Examiner) stalls(leaf string) bool {
	if m, _ := x.node.Cluster.Member(leaf); m.Status != cluster.Alive || leaf == x.node.Name() {
		return false
	}
	check := friend.Of(x.node.Cluster).Router().CheckRoute(x.ctx, leaf, callBackTime)
	return errors.As(check.ProofErr, new(*middlebox.StallError))
}

func (x *Examiner) askTime(name string) time.Duration {
	longest := friend.Of(x.node).Status().LongestRoundTrip()
	limit := askTimeout + askTrips*longest
	if longest == 0 || x.node.Cluster.IsLeaf(name) {
		limit += unknownRTTTime
	}
	return min(limit, maxAskTime)
}

func (x *Examiner) askWithin(limit time.Duration, name string, q status.Query) (r result) {
	ctx, cancel := context.WithTimeout(x.ctx, limit)
	defer cancel()
	r.Answer, r.err = friend.Of(x.node).Status().Ask(ctx, name, q)
	if r.err == nil {
		r.ping, _ = x.node.Mail.Ping(ctx, name, unicast.ReportVia(&r.via))
	}
	return r
}
