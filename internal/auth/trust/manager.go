// Package trust keeps a node's certificate, charter and revocations up to date.
//
// Its protocol has one request, the greeting. Both sides exchange the parts of the charter and of the published
// revocation lists that the other lacks, and the caller may request a certificate. Enrollment ([Enroll]), renewal,
// catching up after a suspend and confirming a revocation all use it. A greeting precedes the usual certificate check,
// because a returning node may have an expired certificate and may not know the current issuers.
//
// Package charter defines the rules. A [Manager] applies them for a running node. Packages cluster, sp and netconn each
// close their own connections to a revoked peer.
package trust

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
	"github.com/parley-mesh/parley/internal/ratelog"
)

// Contact is a node to greet.
type Contact struct {
	Name string // empty for a seed
	Addr netip.AddrPort
	Leaf bool
}

func (c Contact) String() string {
	if c.Name == "" {
		return c.Addr.String()
	}
	return c.Name
}

// Member is a node of the member list.
type Member struct {
	Contact
	Status string // as the list shows it
	Alive  bool
	Seal   []byte // of its record
}

// Node is what a Manager needs of its node.
type Node interface {
	// Dial connects to a gossip port, without TLS.
	Dial(context.Context, Contact) (net.Conn, error)

	// Members returns the other members, also those that have departed, in random order.
	Members() []Member

	// Remembered returns some members of earlier times.
	Remembered() []Contact

	// Apply returns when the node's record and its member list agree with the identity.
	Apply()

	// MergeLists takes published revocation lists.
	MergeLists(signed []byte)

	// Spread sends a change of Shared to all members.
	Spread(change []byte)

	// GossipKey returns the key that the node sends with. SetGossipKeys replaces it, and those that it also accepts.
	GossipKey() GossipKey
	SetGossipKeys(primary GossipKey, others [][]byte)

	// ForeignPackets counts the packets that no gossip key has opened.
	ForeignPackets() uint64

	// KeyNews returns a channel that is closed at the next such packet, or change of the gossip keys.
	KeyNews() <-chan struct{}

	// LastHeard returns when a member last showed that this node has a network.
	LastHeard() time.Time

	// Go runs f on a goroutine that the node waits for, unless the node is stopping.
	Go(f func()) bool
}

// Config describes a Manager.
type Config struct {
	Node     Node
	Identity *identity.Identity
	Gate     *gate.Gate
	Observer bool
	Log      *ratelog.Log

	// Ping is written to a node of an earlier release, which would take an empty stream for one of another cluster.
	Ping []byte

	Patience time.Duration // for a node that does not answer
	Grace    time.Duration // for the other nodes, once two have answered
}

// Manager runs the trust protocol for one node: it renews the certificate, issues certificates if the node is an
// issuer, rotates the gossip key, and reopens the node's gate.Gate after catching up on revocations. Package cluster
// starts it, and provides connections and the member list through [Node]. What it learns goes into the identity's
// charter.Store. It is safe for concurrent use.
type Manager struct {
	cfg   Config
	ctx   context.Context
	node  Node
	id    *identity.Identity
	store *charter.Store

	started time.Time

	catchUps     catchUps
	renewals     renewals
	ring         ring
	largeAnswers await.KeyedSemaphore[string]
	offers       offerBudget

	applying await.Mutex
	applied  <-chan struct{} // Identity.Changed at the last Apply
}

// New returns a manager that works until ctx ends.
func New(ctx context.Context, cfg Config) *Manager {
	k := &Manager{cfg: cfg, ctx: ctx, node: cfg.Node, id: cfg.Identity, store: friend.Of(cfg.Identity).Charter, started: time.Now()}
	k.catchUps.manager = k
	k.renewals.turn = make(chan struct{}, 1)
	k.ring.manager = k
	k.offers.bytes = fairlimit.New(offerMemory)
	k.applied = k.id.Changed()
	return k
}

// Start begins the work in the background.
func (k *Manager) Start() {
	k.ring.follow()
	k.node.Go(k.catchUps.run)
	k.node.Go(k.keepRenewed)
	k.node.Go(k.keepFollowing)
	k.node.Go(k.keepUp)
}

// take merges what a peer or an authority has sent, and passes the news on.
func (k *Manager) take(b charter.Bundle, lists []byte) error {
	news, err := k.store.Merge(b)
	if len(lists) > 0 {
		k.node.MergeLists(lists)
	}
	k.apply()
	k.spread(news)
	return err
}

// spread never sends a secret: a change may reach the node that it revokes.
func (k *Manager) spread(news charter.Bundle) {
	if change := news.Public().Encode(); change != nil {
		k.node.Spread(change)
	}
}

// apply returns when the node acts on all that its identity knows, whoever has brought that.
func (k *Manager) apply() {
	k.applying.Lock()
	defer k.applying.Unlock()
	if present := k.id.Changed(); present != k.applied {
		k.node.Apply()
		k.applied = present
	}
	k.ring.follow()
}

// dialable returns up to most live members that are no leaves.
func (k *Manager) dialable(most int) (contacts []Contact) {
	for _, m := range k.node.Members() {
		if m.Alive && !m.Leaf && len(contacts) < most {
			contacts = append(contacts, m.Contact)
		}
	}
	return contacts
}

func (k *Manager) isAlone() bool {
	return !slices.ContainsFunc(k.node.Members(), func(m Member) bool { return m.Alive })
}

// inParallel calls f with each index below count, for a bounded number at once.
func inParallel(count int, f func(int)) {
	const most = 64
	var wg sync.WaitGroup
	slots := make(chan struct{}, most)
	for i := range count {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	wg.Wait()
}

// Shared is the charter and the register as a cluster.Differ.
type Shared struct{ *Manager }

func (s Shared) Snapshot() []byte { return s.Diff(nil) }
func (s Shared) Summary() []byte  { return s.store.State().Summary() }

func (s Shared) Diff(summary []byte) []byte {
	return s.store.State().Beyond(summary).Public().Encode()
}

func (s Shared) Merge(change []byte) error {
	b, err := charter.ParseBundle(change)
	if err != nil {
		return err
	}
	_, err = s.store.Merge(b)
	s.apply()
	return err
}
