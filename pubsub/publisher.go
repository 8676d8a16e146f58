package pubsub

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/pattern"
	"github.com/parley-mesh/parley/unicast"
)

const maxRoutes = 4096 // cached topics

// publisher is the sending half of a node. Unless they lock mu themselves, its methods need it held.
// It is never held across a call to a peer.
type publisher struct {
	*Topics
	maxCall  int
	draining atomic.Bool
	pulls    await.Crew // the jobs of groups that are at members

	mu       sync.Mutex
	closed   bool
	members  <-chan struct{} // closed when members or policy change; nil before the first Publish
	leaseEnd time.Time       // of an observer
	peers    map[instance]*peer
	lacking  map[*peer]time.Time // since when
	routes   map[string]*route
	groups   map[string]*groupQueue
	kept     []keptMessage // oldest first
	number   uint64        // of the latest batch, job or ack
	progress await.Bell    // of a fetch or a queue
	stats    Stats

	// witness.go
	started bool    // witnesses have been chosen
	digest  uint64  // of the live members when the witnesses were chosen
	relied  []*peer // the steady witnesses of the first choice; nil if it fetched from all members
}

// peer is a member as its publisher sees it.
type peer struct {
	contact
	presence presence
	ctx      context.Context // ends when it is removed
	cancel   context.CancelFunc

	have, want uint64 // revisions of its interest
	expired    bool   // it needs a fetch that has not begun yet
	fetching   bool
	noTopics   bool // it has not opened this package
	selectors  map[selector]uint64
	index      pattern.Index[selector]

	sendQueue
}

// route is where the messages of one topic go.
type route struct {
	peers, down       []*peer
	groups            []*groupRoute
	downNames, denied []string
	downGroups        []string // all their members are down
}

func (x *publisher) init(t *Topics) {
	x.Topics, x.maxCall = t, t.mail.MaxReserved()
	x.peers = make(map[instance]*peer)
	x.lacking = make(map[*peer]time.Time)
	x.routes = make(map[string]*route)
	x.groups = make(map[string]*groupQueue)
}

func (x *publisher) close() {
	defer x.closeGroups()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.closed = true
	for _, p := range x.peers {
		x.remove(p)
	}
	x.progress.Ring()
}

func (x *publisher) nextNumber() uint64 {
	x.number++
	return x.number
}

// await releases x.mu until there is progress, for at most d.
func (x *publisher) await(ctx context.Context, d time.Duration) {
	news := x.progress.Next()
	x.mu.Unlock()
	wait(ctx, news, d)
	x.mu.Lock()
}

// followMembers brings the peers up to date if the members have changed.
func (x *publisher) followMembers() {
	if x.members == nil {
		x.reconcile()
		x.spawn(x.watchMembers)
	}
	select {
	case <-x.members:
		x.reconcile()
	default:
	}
}

// watchMembers follows the members between calls of Publish. It locks x.mu.
func (x *publisher) watchMembers() {
	for wait(x.ctx, nil, minGap) {
		x.mu.Lock()
		x.reconcile()
		news := x.members
		x.mu.Unlock()
		select {
		case <-x.node.Done():
			return
		default:
			wait(x.ctx, news, gossipTime/2) // an unlisted peer expires without news
		}
	}
}

func (x *publisher) reconcile() {
	x.members = x.node.GroupsChanged()
	if !x.node.IsObserver() {
		x.peer(x.self())
	}
	before := len(x.peers)
	for _, p := range x.peers {
		was := p.presence
		switch p.presence = x.locate(&p.contact); p.presence {
		case was:
		case left:
			x.remove(p)
		case down:
			delete(x.lacking, p)
			x.dropQueue(p, 1)
		case alive:
			x.expire(p)
			x.startSending(p)
		}
	}
	x.findPeers(len(x.peers) < before)
	x.routesChanged()
}

// peer returns the peer i, which it adds if need be. It returns nil if i has left or there is no room.
func (x *publisher) peer(i instance) *peer {
	if p := x.peers[i]; p != nil || x.closed {
		return p
	}
	p := &peer{contact: x.hearOf(i), presence: x.presenceOf(i)}
	if p.presence == left || !admits(x.Topics, x.peers, i) {
		return nil
	}
	p.ctx, p.cancel = context.WithCancel(x.ctx)
	p.collecting = make(semaphore, maxCollects)
	x.peers[i] = p
	x.expire(p)
	return p
}

func (x *publisher) remove(p *peer) {
	p.presence = left
	p.cancel()
	x.dropQueue(p, 0)
	delete(x.peers, p.instance)
	delete(x.lacking, p)
}

func (x *publisher) renewLease() {
	if x.node.IsObserver() && !time.Now().Before(x.leaseEnd) {
		x.leaseEnd = time.Now().Add(leaseTime)
		for _, p := range x.peers {
			x.expire(p)
		}
	}
}

// expire has the interest of p fetched, whatever its revision.
func (x *publisher) expire(p *peer) {
	p.expired = true
	x.startFetching(p)
}

func (x *publisher) startFetching(p *peer) {
	if _, lacks := x.lacking[p]; !lacks && p.presence != down {
		x.lacking[p] = time.Now()
	}
	if !p.fetching && p.presence == alive {
		p.fetching = x.spawn(func() { x.fetch(p) })
	}
}

// announce notes that i has a revision. It returns nil if this node does not publish to i. It locks x.mu.
func (x *publisher) announce(i instance, revision uint64) *peer {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.members == nil {
		return nil
	}
	p := x.peer(i)
	if p != nil && revision > p.have {
		p.want = max(p.want, revision)
		x.startFetching(p)
	}
	return p
}

// serveNotify returns nil once messages follow that revision of a peer. It locks x.mu.
func (x *publisher) serveNotify(ctx context.Context, from instance, revision uint64) error {
	p := x.announce(from, revision)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.members == nil {
		return nil // the first Publish fetches
	}
	for ; p != nil && p.presence != left && ctx.Err() == nil && !x.draining.Load(); x.await(ctx, 100*time.Millisecond) {
		if p.presence == alive && p.have >= revision {
			return nil
		}
	}
	return unicast.ErrBusy
}

// fetch runs until the interest of p is up to date, or p is not alive. It locks x.mu.
func (x *publisher) fetch(p *peer) {
	op := codec.TopicFetch
	if x.node.IsObserver() {
		op = codec.TopicLease
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for failures := 0; p.presence == alive && p.ctx.Err() == nil && (p.expired || p.want > p.have); {
		var withNewcomers uint64
		if p.expired {
			withNewcomers = 1
		}
		p.expired, p.want = false, 0 // the reply is newer than all earlier notifications
		x.stats.Fetches++
		x.mu.Unlock()
		var in codec.TopicInterest
		reply, err := x.call(p.ctx, p.instance, op, withNewcomers)
		if err == nil {
			in, err = parseInterest(reply)
		} else if errors.Is(err, unicast.ErrNoListener) {
			err = nil // it has no topics
		}
		if err != nil {
			if failures++; wait(p.ctx, nil, backoff(failures)) && failures == 8 {
				x.log.Warn("cannot fetch a member's subscriptions; still trying", "peer", p.name, "err", err)
			}
		}
		x.mu.Lock()
		if err == nil && p.presence == alive {
			x.install(p, in)
		} else {
			p.expired = true
		}
	}
	p.fetching = false
	delete(x.lacking, p)
	x.progress.Ring()
}

// install replaces the interest of p, and replays kept messages for its new subscriptions.
func (x *publisher) install(p *peer, in codec.TopicInterest) {
	for _, i := range in.Newcomers.Named {
		x.peer(instance{i.Name, i.ID})
	}
	if in.Newcomers.Cut {
		x.addPeers(unicast.ServiceRep)
	} else if in.Newcomers.Unsteady && p.have == 0 {
		x.relied = slices.DeleteFunc(x.relied, func(w *peer) bool { return w == p })
	}
	had := p.have
	p.noTopics = in.Revision == 0
	p.maxCall = min(in.MaxCall, x.maxCall)
	p.have, p.selectors, p.index = in.Revision, make(map[selector]uint64), pattern.Index[selector]{}
	for _, s := range in.Selectors {
		p.selectors[selector{s.Pattern, s.Group}] = s.Revision
	}
	for s := range p.selectors {
		p.index.Add(s.pattern, s)
	}
	for _, k := range x.kept {
		for s := range p.index.Matching(k.Topic) {
			if s.group == "" && p.selectors[s] > had && x.mayReceive(p, "", k.Topic) {
				k.After, k.Through = had, p.have
				_, _ = x.queue(p, &k.TopicHead, k.body) // a failure is a gap
				break
			}
		}
	}
	x.routesChanged()
}

func (x *publisher) routesChanged() {
	if x.relied != nil {
		x.relyOn(x.relied)
	}
	clear(x.routes)
	x.updateGroups()
	x.progress.Ring()
}

func (x *publisher) mayReceive(p *peer, group, topic string) bool {
	return x.node.Identity() == nil || p.name == x.node.Name() ||
		x.node.AllowsMember(p.name, "subscribe", topic) && (group == "" || x.node.MayEnter(p.name, group))
}

// route returns the route of a valid topic.
func (x *publisher) route(topic string) *route {
	if r := x.routes[topic]; r != nil {
		return r
	}
	r, groups := new(route), make(map[string]*groupRoute)
	for _, p := range x.peers {
		for s := range p.index.Matching(topic) {
			switch {
			case p.presence != alive:
				if r.downNames = appendOnce(r.downNames, p.name); s.group == "" {
					r.down = appendOnce(r.down, p)
				} else {
					r.downGroups = append(r.downGroups, s.group)
				}
			case !x.mayReceive(p, s.group, topic):
				r.denied = appendOnce(r.denied, p.name)
			case s.group == "":
				r.peers = appendOnce(r.peers, p)
			default:
				if groups[s.group] == nil {
					groups[s.group] = &groupRoute{name: s.group}
				}
				groups[s.group].add(p, s.pattern)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		r.groups = append(r.groups, groups[name])
	}
	slices.Sort(r.downGroups)
	r.downGroups = slices.DeleteFunc(slices.Compact(r.downGroups), func(name string) bool { return groups[name] != nil })
	slices.Sort(r.downNames)
	if slices.Sort(r.denied); r.denied != nil {
		x.log.Warn("subscribers excluded by the policy", "peers", nameSome(r.denied), "kind", "subscribe", "topic", topic)
	}
	if len(x.routes) == maxRoutes {
		clear(x.routes)
	}
	x.routes[topic] = r
	return r
}

// appendOnce appends v unless it is the last element.
func appendOnce[T comparable](s []T, v T) []T {
	if len(s) > 0 && s[len(s)-1] == v {
		return s
	}
	return append(s, v)
}

// Patterns returns the sorted patterns that live members subscribe to, as far as this node has fetched them.
// It knows none before its first Publish.
func (t *Topics) Patterns() (all []string) {
	t.pub.mu.Lock()
	for _, p := range t.pub.peers {
		for s := range p.selectors {
			if p.presence == alive {
				all = append(all, s.pattern)
			}
		}
	}
	t.pub.mu.Unlock()
	slices.Sort(all)
	return slices.Compact(all)
}
