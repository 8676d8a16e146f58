package topicdir

import (
	"context"
	"encoding/binary"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"pgregory.net/rapid"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

// network connects directories in simulated time. A frame moves only when the test delivers it.
type network struct {
	t     rapid.TB
	ctx   context.Context
	nodes []*node
	links []*link
}

func newNetwork(t rapid.TB) (_ *network, stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	return &network{t: t, ctx: ctx}, func() {
		cancel()
		time.Sleep(time.Hour) // lets the searches time out
	}
}

// simulate runs a test on an empty network.
func simulate(t *testing.T, test func(*testing.T, *network)) {
	synctest.Test(t, func(t *testing.T) {
		net, stop := newNetwork(t)
		defer stop()
		test(t, net)
	})
}

// checkProperty runs each case of a property test on an empty network.
func checkProperty(t *testing.T, cases int, prop func(*rapid.T, *network)) {
	property.Check(t, cases, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			net, stop := newNetwork(t)
			defer stop()
			prop(t, net)
		})
	})
}

type role string

const (
	member       role = "member"
	home         role = "home"
	leaf         role = "leaf"
	observer     role = "observer"
	leafObserver role = "leaf observer"
)

const instanceID = 1

func newRecord(name string, r role) *roster.Record {
	return recordOf(wirefmt.Metadata{
		Name: name, Instance: instanceID, Epoch: 1,
		Home: r == home, Leaf: r == leaf || r == leafObserver, Observer: r == observer || r == leafObserver,
	})
}

func recordOf(md wirefmt.Metadata) *roster.Record {
	return roster.New(netip.MustParseAddrPort("192.0.2.1:7946"), nil, md, new(roster.Hosts))
}

// offeringTopics returns a copy of r that advertises subscriptions.
func offeringTopics(r *roster.Record) *roster.Record {
	md := r.Metadata
	md.Services = map[string]string{wiring.TopicsService: ":1"}
	return recordOf(md)
}

// node is a Directory with a fake Host.
type node struct {
	*Directory
	roster      *roster.Roster
	watched     map[string]*link // by the home's key
	vouched     map[string]bool  // by the leaf's key
	isIsolated  bool
	viewChanges int
	subscribers map[wiring.TopicInstance]uint64 // all that TakeUpdates has reported
}

// add starts a node whose table has only its own record.
func (net *network) add(name string, r role) *node {
	own := newRecord(name, r)
	n := &node{watched: make(map[string]*link), vouched: make(map[string]bool), subscribers: make(map[wiring.TopicInstance]uint64)}
	n.roster = roster.Open(roster.Config{Key: own.Key, MaxMembers: 100})
	n.Directory = New(Config{Self: instanceOf(own), Context: net.ctx, Mu: &n.roster.RWMutex, Table: n.roster.Table, Host: n})
	n.store(own)
	net.nodes = append(net.nodes, n)
	go n.Run()
	settle()
	return n
}

// introduce gives each node the records of all the others.
func (net *network) introduce() {
	for _, n := range net.nodes {
		for _, other := range net.nodes {
			if other != n {
				n.store(other.record())
			}
		}
	}
}

func (n *node) MayBeHome(r *roster.Record) bool                { return r.Name != "impostor" }
func (n *node) MayOffer(r *roster.Record, service string) bool { return r.Offer(service) != "" }
func (n *node) VouchesForLocked(key string) bool               { return n.vouched[key] }
func (n *node) IsIsolatedFormerLeafLocked() bool               { return n.isIsolated }
func (n *node) ViewChangedLocked()                             { n.viewChanges++ }

func (n *node) WatchesAnyLocked() bool {
	return slices.ContainsFunc(slices.Collect(n.table.Gossipers()), func(r *roster.Record) bool {
		return r.Home && r.Alive() && r.Key != n.key
	})
}

func (n *node) WatchedHomeLocked(key string) Home {
	if l := n.watched[key]; l != nil {
		return homeEnd{l}
	}
	return nil
}

func (n *node) locked(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *node) record() (r *roster.Record) {
	n.locked(func() { r = n.ownRecordLocked() })
	return r
}

func (n *node) currentView() (view wiring.TopicView) {
	n.locked(func() { view = n.ViewLocked() })
	return view
}

func (n *node) stored(i wiring.TopicInstance) (declaration *wire.Declaration) {
	n.locked(func() { declaration = n.index.Get(i) })
	return declaration
}

func (n *node) store(r *roster.Record) {
	n.locked(func() {
		previous := n.table.Get(r.Key)
		n.roster.StoreLocked(r)
		n.RecordStoredLocked(previous, r)
	})
}

// knownSubscribers returns all the subscribers that TakeUpdates has reported so far, with their highest revisions.
func (n *node) knownSubscribers() map[wiring.TopicInstance]uint64 {
	updates, _ := n.TakeUpdates()
	for i, revision := range updates.Subscribers {
		n.subscribers[i] = max(n.subscribers[i], revision)
	}
	return maps.Clone(n.subscribers)
}

// A search is a call of Find. Its result is set by the first call of isDone that returns true.
type search struct {
	result   wiring.TopicResult
	took     time.Duration
	finished chan search // nil once the result is set
}

func (s *search) isDone() bool {
	select {
	case *s = <-s.finished:
	default:
	}
	return s.finished == nil
}

func (s *search) isComplete() bool { return s.isDone() && len(s.result.Missing) == 0 }

func (n *node) find(q wiring.TopicQuery) *search {
	finished, start := make(chan search, 1), time.Now()
	go func() {
		result := n.Find(context.Background(), q)
		finished <- search{result: result, took: time.Since(start)}
	}()
	settle()
	return &search{finished: finished}
}

// settle waits until the directories have reacted. Run pauses briefly while searches are waiting.
func settle() {
	time.Sleep(time.Millisecond)
	synctest.Wait()
}

type frame struct {
	kind byte
	body []byte
}

// A link is a control connection. Either node may be nil, if the test acts as that side.
type link struct {
	t            rapid.TB
	client, home *node
	clientRecord *roster.Record
	homeRecord   *roster.Record
	roundTrip    time.Duration
	up, down     []frame // in flight to the home, and to the client
	isWoken      atomic.Bool
	isBehind     bool
	checks       int
}

type homeEnd struct{ *link }

func (l homeEnd) Name() string                     { return l.homeRecord.Name }
func (l homeEnd) RoundTrip() time.Duration         { return l.roundTrip }
func (l homeEnd) Send(kind byte, body []byte)      { l.up = append(l.up, frame{kind, body}) }
func (l homeEnd) Check()                           { l.checks++ }
func (l homeEnd) VouchesForLocked(key string) bool { return l.home != nil && l.home.vouched[key] }

type clientEnd struct{ *link }

func (l clientEnd) Record() *roster.Record { return l.clientRecord }
func (l clientEnd) Wake()                  { l.isWoken.Store(true) }
func (l clientEnd) IsCaughtUpLocked() bool { return !l.isBehind }

// connect links two nodes.
func (net *network) connect(client, home *node) *link {
	return net.open(&link{client: client, clientRecord: client.record(), home: home, homeRecord: home.record()})
}

// dial links a node to a home that the test simulates.
func (net *network) dial(client *node, home *roster.Record) *link {
	return net.open(&link{client: client, clientRecord: client.record(), homeRecord: home})
}

// accept links a home to a client that the test simulates.
func (net *network) accept(home *node, client *roster.Record) *link {
	return net.open(&link{clientRecord: client, home: home, homeRecord: home.record()})
}

func (net *network) open(l *link) *link {
	l.t = net.t
	l.isWoken.Store(true)
	net.links = append(net.links, l)
	if l.home != nil {
		l.home.locked(func() {
			l.home.vouched[l.clientRecord.Key] = l.clientRecord.Leaf
			l.home.ClientAdmittedLocked(clientEnd{l})
		})
	}
	if l.client != nil {
		l.client.locked(func() {
			if !l.clientRecord.Leaf {
				l.client.watched[l.homeRecord.Key] = l
			}
			l.client.HomeConnectedLocked(homeEnd{l})
		})
	}
	settle()
	return l
}

// drop closes a link and discards its frames.
func (net *network) drop(l *link) {
	net.links = slices.DeleteFunc(net.links, func(other *link) bool { return other == l })
	if l.home != nil {
		l.home.locked(func() { l.home.ClientDroppedLocked(clientEnd{l}) })
	}
	if l.client != nil {
		l.client.locked(func() {
			maps.DeleteFunc(l.client.watched, func(_ string, other *link) bool { return other == l })
			l.client.HomeDroppedLocked(homeEnd{l})
		})
	}
	settle()
}

// toHome passes a frame to the home.
func (l *link) toHome(kind byte, body []byte) {
	if err := l.home.ClientFrame(clientEnd{l}, kind, body); err != nil {
		l.t.Fatalf("%s rejected a frame of kind %d from %s: %v", l.homeRecord.Name, kind, l.clientRecord.Name, err)
	}
	settle()
}

// toClient passes a frame to the client.
func (l *link) toClient(kind byte, body []byte) {
	if err := l.client.HomeFrame(homeEnd{l}, kind, body); err != nil {
		l.t.Fatalf("%s rejected a frame of kind %d from %s: %v", l.clientRecord.Name, kind, l.homeRecord.Name, err)
	}
	settle()
}

// write lets the home write one batch if it has asked to, and returns the size in bytes.
func (l *link) write() int {
	const headerSize = 5
	if !l.isWoken.Load() || l.home == nil {
		return 0
	}
	batch := l.home.AppendForClient(nil, clientEnd{l})
	l.isWoken.Store(len(batch) > 0)
	for rest := batch; len(rest) > 0; {
		end := headerSize + binary.BigEndian.Uint32(rest)
		l.down = append(l.down, frame{rest[headerSize-1], rest[headerSize:end]})
		rest = rest[end:]
	}
	return len(batch)
}

// deliverUp delivers the next frame to the home, and reports whether there was one.
func (l *link) deliverUp() bool {
	if len(l.up) == 0 || l.home == nil {
		return false
	}
	f := l.up[0]
	l.up = l.up[1:]
	l.toHome(f.kind, f.body)
	return true
}

// deliverDown delivers the next frame to the client, and reports whether there was one.
func (l *link) deliverDown() bool {
	if len(l.down) == 0 || l.client == nil {
		return false
	}
	f := l.down[0]
	l.down = l.down[1:]
	l.toClient(f.kind, f.body)
	return true
}

// drain delivers frames until all links are idle, except for the stalled ones.
func (net *network) drain(stalled ...*link) {
	settle()
	for range 10000 {
		isBusy := false
		for _, l := range net.links {
			if !slices.Contains(stalled, l) && (l.deliverUp() || l.write() > 0 || l.deliverDown()) {
				isBusy = true
			}
		}
		if !isBusy {
			return
		}
	}
	net.t.Fatalf("the directories never stop sending frames")
}

// parseAll returns the frames of one kind.
func parseAll[T any](t rapid.TB, frames []frame, kind byte, parse func([]byte) (T, error)) (all []T) {
	for _, f := range frames {
		if f.kind != kind {
			continue
		}
		parsed, err := parse(f.body)
		if err != nil {
			t.Fatalf("a frame of kind %d is invalid: %v", kind, err)
		}
		all = append(all, parsed)
	}
	return all
}
