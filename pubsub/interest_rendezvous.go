package pubsub

import (
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Gossip tells publishers which members subscribe, but a subscriber cannot know when the gossip has reached all of
// them. Publishers and new subscribers therefore call the same few members, the rendezvous nodes, which tell each
// caller about the earlier callers of the other kind. A node that cannot rely on the rendezvous nodes calls all members
// instead.
//
// Leaves are never rendezvous nodes, because they may sleep. A leaf that uses the topic directory needs the rendezvous
// nodes only while some node cannot use the directory.

const (
	rendezvousPerRank = 3
	quorum            = 2                      // how many rendezvous nodes must return a complete list
	stragglerTime     = 500 * time.Millisecond // how long to wait for the remaining rendezvous nodes after a quorum
	steadyTime        = 30 * time.Second       // time for all nodes to see a member join or leave
	newcomerTime      = 5 * time.Minute        // how long a rendezvous node reports a new subscriber to publishers
	maxIntroductions  = 64                     // limit on concurrent calls
)

const (
	byAge = iota
	byHash
)

// ranks defines two orderings of the members. The first few members in each are the rendezvous nodes. Ordering by age
// is stable while a cluster grows, but the oldest members restart together in a rolling upgrade. Ordering by hash picks
// members that are unlikely to restart together.
var ranks = [...]func(*cluster.Member) uint64{
	byAge:  func(m *cluster.Member) uint64 { return m.Epoch },
	byHash: func(m *cluster.Member) uint64 { return hashOf(m.Name) },
}

func hashOf(name string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(name))) * 0x9e3779b97f4a7c15 }

// rendezvousNodes returns the live rendezvous nodes, and whether each is steady, which means that all nodes should
// agree on its role. A node that has just joined or has just replaced another rendezvous node is not steady.
//
// A node cannot tell how long the members that preceded it have been in the cluster, so each rendezvous node also
// reports whether it considers itself steady. A node that has just joined considers itself steady only if it is among
// the oldest members. That exception gives a new cluster some steady nodes; otherwise every node would call every
// other.
func (t *Topics) rendezvousNodes() (steady map[instance]bool) {
	type ranked struct {
		*cluster.Member
		key uint64
	}
	members := slices.DeleteFunc(t.node.Gossipers(), func(m cluster.Member) bool { return m.Leaf })
	order := make([]ranked, len(members))
	steady = make(map[instance]bool)
	self := t.self()
	justJoined := !slices.ContainsFunc(members, func(m cluster.Member) bool {
		return m.Name != self.name && m.Status == cluster.Alive && time.Since(m.Since) >= steadyTime
	})
	for by, rank := range ranks {
		for i := range members {
			order[i] = ranked{&members[i], rank(&members[i])}
		}
		slices.SortFunc(order, func(a, b ranked) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.Name, b.Name)) })
		live, departed := 0, 0
		for _, m := range order {
			recent := time.Since(m.Since) < steadyTime
			if m.Status != cluster.Alive {
				if recent {
					// Other nodes may still list this member as alive, and count it as a rendezvous node.
					departed++
				}
				continue
			}
			// Members first seen while this node was starting do not count as new, because they may have joined long
			// ago.
			appeared := recent && m.Since.Sub(t.opened) > gossipTime
			i := instance{m.Name, m.Instance}
			if i == self && by == byHash {
				appeared = recent || justJoined
			}
			isReplacement := live+departed >= rendezvousPerRank // m is chosen only because a higher-ranked member recently departed
			steady[i] = steady[i] || !appeared && !isReplacement
			live++
			if live == rendezvousPerRank {
				break
			}
		}
	}
	return steady
}

// recipients returns the other live nodes, and whether each advertises service. It omits leaves if a topic directory is
// available.
func (t *Topics) recipients(service string) map[string]bool {
	if t.directory.View().IsFlat {
		return t.node.Recipients(service)
	}
	return t.directory.Recipients(service)
}

func (t *Topics) instancesWith(service string) (all []instance) {
	for name, offers := range t.recipients(service) {
		if !offers {
			continue
		}
		if ep, err := t.node.Lookup(name, unicast.ServiceRep); err == nil {
			all = append(all, instance{name, ep.Instance})
		}
	}
	return all
}

// An introduction tracks a subscriber's calls to the rendezvous nodes to discover publishers. interest.introducing
// guards it.
type introduction struct {
	complete bool
	reliable map[instance]bool // members that have responded; true if the response counts toward the quorum
}

func (in *introduction) tally(rendezvous []instance) (reliable, open int) {
	for _, i := range rendezvous {
		isReliable, answered := in.reliable[i]
		if isReliable {
			reliable++
		} else if !answered {
			open++
		}
	}
	return reliable, open
}

// introduce asks the rendezvous nodes for the current publishers, unless it has already done so since Service was
// advertised. It returns the members that have yet to respond.
func (x *interest) introduce(ctx context.Context) (missing []string) {
	if !x.introducing.acquire(ctx) {
		// ctx expired while another Known call was contacting the rendezvous nodes.
		return []string{"the witnesses"}
	}
	defer x.introducing.release()
	in := &x.introduction
	if in.complete {
		return nil
	}
	if in.reliable == nil {
		in.reliable = make(map[instance]bool)
	}
	var rendezvous, steady []instance
	for i, isSteady := range x.rendezvousNodes() {
		if x.presenceOf(i) != alive {
			// The node has no Messenger to call.
			continue
		}
		rendezvous = append(rendezvous, i)
		if isSteady {
			steady = append(steady, i)
		}
	}

	// A recently started node waits for all rendezvous nodes, not just a quorum, because a publisher in a new cluster
	// may know only one of them.
	isNew := time.Since(x.opened) < gossipTime+steadyTime
	enough := func() bool {
		reliable, _ := in.tally(steady)
		return reliable >= quorum && !isNew
	}
	missing = x.introduceTo(ctx, rendezvous, enough)
	reliable, open := in.tally(steady)
	switch {
	case enough():
		// A quorum has reported the publishers, so the unresponsive rendezvous nodes do not matter.
		missing = nil
	case reliable+open < quorum:
		// Too few rendezvous nodes can return a complete list of publishers to form a quorum. Ask every member
		// directly.
		missing = x.introduceTo(ctx, x.instancesWith(unicast.ServiceRep), func() bool { return false })
		missing = append(missing, x.watchUndeclaredLeaves(ctx)...)
	}
	if missing == nil {
		// If only this node responded, it may not have joined a cluster yet, so repeat the introduction next time.
		*in = introduction{complete: len(in.reliable) > 1}
	}
	return missing
}

// introduceTo calls the members that have not responded yet, and returns the names of any that fail. Once enough
// returns true, the remaining calls time out after stragglerTime plus their round trips.
func (x *interest) introduceTo(ctx context.Context, members []instance, enough func() bool) (missing []string) {
	reliable := x.introduction.reliable
	members = slices.DeleteFunc(members, func(i instance) bool {
		_, answered := reliable[i]
		return answered
	})
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		mu    sync.Mutex
		calls sync.WaitGroup
		timer *time.Timer
	)
	slots := make(semaphore, maxIntroductions)
	for _, m := range members {
		slots <- struct{}{}
		calls.Go(func() {
			defer slots.release()
			sure, err := x.learnPublishers(ctx, m)
			mu.Lock()
			defer mu.Unlock()
			// A member that does not run pub/sub counts as having responded, but not toward the quorum.
			if err != nil && !errors.Is(err, unicast.ErrNoListener) {
				missing = append(missing, m.name)
				return
			}
			reliable[m] = sure
			if timer == nil && enough() {
				timer = time.AfterFunc(stragglerTime+x.longestFirstCall(members), cancel)
			}
		})
	}
	calls.Wait()
	if timer != nil {
		timer.Stop()
	}
	return missing
}

func (x *interest) longestFirstCall(members []instance) (longest time.Duration) {
	for _, m := range members {
		longest = max(longest, x.firstCallTime(m.name))
	}
	return longest
}

// learnPublishers introduces this node to a rendezvous node and registers the publishers in the reply. It reports
// whether the reply counts toward the quorum.
func (x *interest) learnPublishers(ctx context.Context, member instance) (isReliable bool, err error) {
	x.count.notified.Add(1)
	c := wirefmt.TopicCall{Op: wirefmt.TopicIntroduce}
	if !x.directory.View().IsFlat {
		c.Number = introducesDeclared
	}
	reply, err := x.call(ctx, member, c)
	if err != nil {
		return false, err
	}
	answer, err := wirefmt.ParseTopicPublishers(reply)
	if err != nil {
		return false, err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range answer.Publishers.Named {
		_, _ = x.watchLocked(instance{p.Name, p.ID}, allChanges) // watchLocked does any logging of a rejection
	}
	if answer.Leased > 0 {
		// An observer may be using a cached list of subscribers that omits this node. Record its lease under revision
		// 0, which precedes every subscription, so that every Known call waits for the lease to expire.
		x.addLeaseLocked(0, min(answer.Leased, maxLease))
	}
	return !answer.Publishers.Cut && !answer.Publishers.Unsteady, nil
}

func (x *interest) serveIntroduce(ctx context.Context, from instance, isDeclared bool) ([]byte, error) {
	var declared wiring.TopicResult
	if !isDeclared {
		var err error
		if declared, err = x.findAllPublishers(ctx, from); err != nil {
			return nil, err
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.sweepLocked()
	if x.newcomers[from] == nil {
		if err := x.admit(len(x.newcomers), x.newcomerIDs, from); err != nil {
			return nil, err
		}
		x.newcomerIDs.add(from)
	}
	x.newcomers[from] = new(x.newContact(from))
	var publishers []*contact
	for _, w := range x.watchers {
		publishers = append(publishers, &w.contact)
	}
	answer := wirefmt.TopicPublishers{Leased: max(time.Until(x.leasedUntil), declared.Lease), Publishers: x.listContactsLocked(publishers)}
	answer.Publishers.Named = append(answer.Publishers.Named, declared.Publishers...)
	answer.Publishers.Unsteady = answer.Publishers.Unsteady || len(declared.Missing) > 0
	return answer.Append(nil, maxCallOf(x.mail)), nil
}

// listContactsLocked lists the contacts that may be alive. The newest come first so that they survive truncation of the
// reply: the receiver then falls back to its own member list, which is most likely to lack them. x.mu is held.
func (x *interest) listContactsLocked(contacts []*contact) (t wirefmt.TopicInstances) {
	t.Unsteady = !x.rendezvousNodes()[x.self()]
	slices.SortFunc(contacts, func(a, b *contact) int { return b.seen.Compare(a.seen) })
	for _, c := range contacts {
		if x.locate(c).mayBeAlive() {
			t.Named = append(t.Named, wirefmt.TopicInstance{Name: c.name, ID: c.id})
		}
	}
	return t
}
