package cluster

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/topicindex"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// topicDirectory implements wiring.TopicDirectory, which matches publishers with subscribers in a cluster with leaves.
//
// Every node sends its declaration on the control connections that it has dialed. A home forwards those of its leaves
// and observers to the watching members, so every member has them all (leaf_topics_store.go). A leaf or an observer
// searches through its homes (leaf_topics_home.go), and a member searches its own copy (leaf_topics_find.go).
//
// This file has the node's own declaration, its connections to homes, and the goroutine that sends. Node.mu guards all
// fields after the first block.
type topicDirectory struct {
	node *Node
	self wiring.TopicInstance
	wake chan struct{} // buffered: wakes run

	own      wire.Declaration
	isUsed   bool // package pubsub has taken the directory
	links    map[*homeConn]*topicLink
	view     wiring.TopicView
	isOnline bool // see updateViewLocked
	news     wiring.TopicNews
	matched  await.Notifier // news has a subscriber
	isRead   bool           // TakeNews has been called, so changes of records are collected

	// See leaf_topics_store.go.
	index  *topicindex.Index
	opaque map[wiring.TopicInstance]opaqueNode
	live   opaqueCounts
	swept  time.Time
	strays map[wiring.TopicInstance]bool // see sweepLocked

	// See leaf_topics_home.go.
	clients   map[wiring.TopicInstance]*topicClient
	replicas  map[*topicClient]struct{} // the clients that are members
	status    wire.TopicStatus          // as the clients are told
	homeSince time.Time

	patternChanges atomic.Uint64 // of all nodes; a change makes the stored member list outdated

	// See leaf_topics_find.go.
	number    uint64               // of the latest search or barrier
	returning map[string]time.Time // see expectsSubscribersLocked
	barrier   uint64               // the latest one that a search waits for
	local     []*localSearch
	remote    map[uint64]*remoteSearch
	progress  await.Notifier // of a remote search
}

// topicLink is the directory's state on a control connection that this node has dialed.
type topicLink struct {
	version uint64 // of the declaration that was sent
	search  uint64 // the number of the latest remote search that was sent
	asked   uint64 // the latest barrier that was sent
	passed  uint64 // the latest barrier that was returned
	status  wire.TopicStatus
}

// maxChangedLeaves limits TopicNews.Leaves. Beyond it, the publisher checks all its peers.
const maxChangedLeaves = 4096

func newTopicDirectory(n *Node) *topicDirectory {
	self := wiring.TopicInstance{Name: n.name, ID: n.instance}
	return &topicDirectory{
		node:      n,
		self:      self,
		wake:      make(chan struct{}, 1),
		own:       wire.Declaration{Node: self, Version: 1},
		links:     make(map[*homeConn]*topicLink),
		index:     topicindex.New(),
		opaque:    make(map[wiring.TopicInstance]opaqueNode),
		clients:   make(map[wiring.TopicInstance]*topicClient),
		replicas:  make(map[*topicClient]struct{}),
		returning: make(map[string]time.Time),
		remote:    make(map[uint64]*remoteSearch),
	}
}

func topicInstanceOf(r *roster.Record) wiring.TopicInstance {
	return wiring.TopicInstance{Name: r.Name, ID: r.Instance}
}

// recordLocked returns the record of an instance, or nil. Node.mu is held.
func (d *topicDirectory) recordLocked(i wiring.TopicInstance) *roster.Record {
	return d.node.table.Get(roster.Key(i.Name, i.ID))
}

// isClientLocked reports whether this node searches through its homes. Node.mu is held.
func (d *topicDirectory) isClientLocked() bool {
	return d.node.settings.Observer || d.node.selfLocked().Leaf
}

var _ wiring.TopicSource[Member] = nodeAPI{}

func (a nodeAPI) TopicDirectory() wiring.TopicDirectory { return a.n.topicDirectory.use() }

func (a nodeAPI) Gossipers() (members []Member) {
	for _, r := range a.n.gossipers() {
		members = append(members, newMember(r))
	}
	return members
}

// use returns the directory for package pubsub.
func (d *topicDirectory) use() wiring.TopicDirectory {
	d.node.mu.Lock()
	defer d.node.mu.Unlock()
	d.isUsed = true
	return d
}

func (d *topicDirectory) DeclarePatterns(revision uint64, patterns map[string]uint64) {
	d.node.mu.Lock()
	defer d.node.mu.Unlock()
	d.own.Revision = revision
	d.own.Patterns = patterns
	d.declareLocked()
}

func (d *topicDirectory) DeclareTopics(topics []string, lease time.Duration) {
	slices.Sort(topics)
	d.node.mu.Lock()
	defer d.node.mu.Unlock()
	d.own.Topics = topics
	d.own.Lease = lease
	d.declareLocked()
}

// declareLocked follows a change of d.own. Node.mu is held.
func (d *topicDirectory) declareLocked() {
	d.own.Version++
	d.acceptLocked(new(d.own))
	await.Signal(d.wake)
}

// noteOwnRecordLocked makes this node opaque if it subscribes without the directory, as it does when package pubsub has
// been given a user's wrapper of the Node. Node.mu is held.
func (d *topicDirectory) noteOwnRecordLocked(r *roster.Record) {
	if !d.isUsed && !d.own.IsOpaque && r.Offer(wiring.TopicsService) != "" {
		d.own.IsOpaque = true
		d.declareLocked()
	}
}

func (d *topicDirectory) TakeNews() (wiring.TopicNews, <-chan struct{}) {
	d.node.mu.Lock()
	defer d.node.mu.Unlock()
	news := d.news
	d.news = wiring.TopicNews{}
	d.isRead = true
	return news, d.matched.Next()
}

// noteSubscriberLocked passes a subscriber of this node's topics on to TakeNews. Node.mu is held.
func (d *topicDirectory) noteSubscriberLocked(i wiring.TopicInstance, revision uint64) {
	if d.news.Subscribers == nil {
		d.news.Subscribers = make(map[wiring.TopicInstance]uint64)
	}
	d.news.Subscribers[i] = max(d.news.Subscribers[i], revision)
	d.matched.Notify()
}

// noteChangeLocked passes a changed record on to TakeNews. Node.mu is held.
func (d *topicDirectory) noteChangeLocked(previous, r *roster.Record) {
	switch {
	case !d.isRead || d.news.Members || r.Observer:
		// Nothing has to be collected.
	case !r.Leaf || previous != nil && !previous.Leaf || len(d.news.Leaves) == maxChangedLeaves:
		d.news.Members = true
		d.news.Leaves = nil
	case d.news.Leaves == nil:
		d.news.Leaves = map[string]struct{}{r.Name: {}}
	default:
		d.news.Leaves[r.Name] = struct{}{}
	}
}

func (d *topicDirectory) View() wiring.TopicView {
	d.node.mu.RLock()
	defer d.node.mu.RUnlock()
	view := d.view
	window := d.node.homeServer.balancer.redialWindow()
	for hc := range d.links {
		view.RoundTrip = max(view.RoundTrip, hc.conn.RoundTrip())
		if view.IsLeaf {
			window = max(window, hc.redialWindow)
		} else { // homes announce their windows only to leaves
			window = max(window, time.Duration(len(hc.vouches))*redialTimePerLeaf)
		}
	}
	view.IsLargeFleet = window > minRedialWindow
	return view
}

// updateViewLocked follows each change of the connections, the homes or the opaque instances. Node.mu is held.
func (d *topicDirectory) updateViewLocked() {
	n := d.node
	view := wiring.TopicView{Era: d.view.Era, IsLeaf: n.selfLocked().Leaf}
	status := d.live.status()
	hasNewHome, hasOldHome := false, false
	for hc, link := range d.links {
		hasNewHome = hasNewHome || hc.level >= wire.LevelFleet
		hasOldHome = hasOldHome || hc.level < wire.LevelFleet
		status.HasOldMembers = status.HasOldMembers || link.status.HasOldMembers
		status.HasOldNodes = status.HasOldNodes || link.status.HasOldNodes
	}
	view.HasOldMembers = status.HasOldMembers || hasOldHome
	view.HasOldNodes = status.HasOldNodes || hasOldHome

	// A node that was not online may have missed matches.
	isOnline := hasNewHome
	switch {
	case !view.IsLeaf && n.isAloneLocked() && n.homes.isFormerLeafLocked():
		view.HasHomes, view.IsCutOff = true, true
	case !view.IsLeaf:
		view.HasHomes = n.presence.watchesAnyLocked() || n.selfLocked().Home
		isOnline = view.HasHomes
	case len(d.links) > 0:
		view.HasHomes = hasNewHome
		view.IsFlat = !hasNewHome
	case d.view.IsLeaf:
		view = d.view // the leaf has lost its homes, and expects them back
		view.IsCutOff = view.HasHomes
	case !n.settings.Observer:
		// A new leaf starts as if it had lost its homes. An observer already has the member list of its seed.
		view.HasHomes, view.IsCutOff = true, true
	}
	if isOnline && !d.isOnline || view.IsLeaf != d.view.IsLeaf {
		view.Era++
	}
	d.isOnline = isOnline
	if view != d.view {
		d.view = view
		n.view.noteChange()
	}
}

func (d *topicDirectory) Recipients(service string) map[string]bool {
	n := d.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	offers := make(map[string]bool)
	for r := range n.table.Gossipers() {
		if r.Alive() && r.Key != n.key {
			offers[r.Name] = !n.catalog.demandLocked(r, service).IsZero() || r.Offer(service) != ""
		}
	}
	return offers
}

func (d *topicDirectory) Covers(i wiring.TopicInstance) bool {
	d.node.mu.RLock()
	defer d.node.mu.RUnlock()
	_, isOpaque := d.opaque[i]
	r := d.recordLocked(i)
	return !isOpaque && r != nil && r.Leaf && d.index.Get(i) != nil
}

// homeConnectedLocked implements controlProtocol. Node.mu is held.
func (d *topicDirectory) homeConnectedLocked(hc *homeConn) {
	d.links[hc] = new(topicLink)
	d.updateViewLocked()
	await.Signal(d.wake) // run sends the declaration behind the HomeList, so the home already vouches for this leaf
}

// homeDroppedLocked implements controlProtocol. Node.mu is held.
func (d *topicDirectory) homeDroppedLocked(hc *homeConn) {
	delete(d.links, hc)
	d.updateViewLocked()
	d.progress.Notify()
}

func (d *topicDirectory) homeFrame(hc *homeConn, kind byte, body []byte) error {
	switch kind {
	case wire.FrameDeclare:
		return takeHomeFrame(d, hc, body, wire.ParseDeclaration, d.takeForwardedLocked)
	case wire.FrameSubscribers:
		return takeHomeFrame(d, hc, body, wire.ParseSubscribers, d.takeSubscribersLocked)
	case wire.FrameFound:
		return takeHomeFrame(d, hc, body, wire.ParseFound, d.takeFoundLocked)
	case wire.FrameBarrier:
		return takeHomeFrame(d, hc, body, wire.ParseBarrier, d.takeBarrierLocked)
	case wire.FrameTopicStatus:
		return takeHomeFrame(d, hc, body, wire.ParseTopicStatus, d.takeStatusLocked)
	}
	return nil
}

// takeHomeFrame parses a frame, and applies it with Node.mu held unless the connection has been dropped.
func takeHomeFrame[T any](d *topicDirectory, hc *homeConn, body []byte, parse func([]byte) (T, error), apply func(*homeConn, T) error) error {
	frame, err := parse(body)
	if err != nil {
		return err
	}
	d.node.mu.Lock()
	defer d.node.mu.Unlock()
	if d.links[hc] == nil {
		return nil
	}
	return apply(hc, frame)
}

// takeSubscribersLocked applies a FrameSubscribers. Node.mu is held.
func (d *topicDirectory) takeSubscribersLocked(_ *homeConn, subscribers wire.Subscribers) error {
	if len(d.news.Subscribers) >= maxTopicMatches {
		return errTooManyMatches
	}
	for _, s := range subscribers {
		d.noteSubscriberLocked(s.TopicInstance, s.Revision)
	}
	return nil
}

// takeStatusLocked applies a FrameTopicStatus. Node.mu is held.
func (d *topicDirectory) takeStatusLocked(hc *homeConn, status wire.TopicStatus) error {
	d.links[hc].status = status
	d.updateViewLocked()
	return nil
}

// run sends declarations, searches and barriers, and finishes the local searches, until the node stops.
func (d *topicDirectory) run() {
	const pausePerSearch = 5 * time.Microsecond // each pass visits all waiting searches
	n := d.node
	for {
		n.mu.Lock()
		d.sendLocked()
		next := d.finishLocalLocked()
		waiting := len(d.local)
		n.mu.Unlock()
		var due <-chan time.Time
		if waiting > 0 {
			await.Sleep(n.ctx, time.Duration(waiting)*pausePerSearch)
			due = time.After(time.Until(next))
		}
		select {
		case <-due:
		case <-d.wake:
		case <-n.ctx.Done():
			return
		}
	}
}

// sendLocked sends each home what it lacks. The declaration comes first, because the searches rely on it. Node.mu is held.
func (d *topicDirectory) sendLocked() {
	var searches []*remoteSearch
	for _, s := range d.remote {
		searches = append(searches, s)
	}
	slices.SortFunc(searches, func(a, b *remoteSearch) int { return cmp.Compare(a.Number, b.Number) })
	for hc, link := range d.links {
		if hc.level < wire.LevelFleet {
			continue
		}
		send := func(kind byte, body []byte) {
			if !hc.conn.Send(kind, body) {
				hc.conn.Close() // the next connection starts with the current state
			}
		}
		if link.version < d.own.Version {
			link.version = d.own.Version
			send(wire.FrameDeclare, d.own.Append(nil))
		}
		for _, s := range searches {
			if s.Number > link.search {
				link.search = s.Number
				send(wire.FrameFind, s.Append(nil))
				hc.conn.Check()
			}
		}
		// One barrier is in flight at a time, so all searches that arrive meanwhile share the next.
		if len(d.local) > 0 && link.asked == link.passed && link.asked < d.barrier {
			link.asked = d.barrier
			send(wire.FrameBarrier, wire.Barrier(link.asked).Append(nil))
		}
	}
}
