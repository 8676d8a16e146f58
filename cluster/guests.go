package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// DefaultMaxLeaves is Config.MaxLeaves when it is 0.
const DefaultMaxLeaves = 1024

const (
	// The connections of one name. Observers share names, and a restart leaves a silent connection behind.
	maxConnsOfName       = 4
	maxConnsOfObserver   = 64
	maxWatchesOfObserver = 512

	// The beats that a dialer may announce. A longer one would keep a dead leaf listed.
	minBeat = 100 * time.Millisecond
	maxBeat = 30 * time.Second

	// homeLinger is how long a node says that it is a home after its last leaf has gone.
	homeLinger = 10 * time.Minute
)

// What one control connection may send. Beyond that its frames wait, and so only it is slowed.
var (
	msgRate   = pace.Rate{Every: 2 * time.Millisecond, Burst: 1024}
	otherRate = pace.Rate{Every: 100 * time.Millisecond, Burst: 32}
)

// guests is a home's side of its connections: those of its leaves, the guests, and those of the members that watch it.
// It admits and serves them (this file), and feeds them (feed.go).
type guests struct {
	node *Node

	// Node.mu guards this block.
	byKey    map[string]*follower // its leaves
	watchers map[string]*follower
	left     time.Time // when a leaf last went
}

func newGuests(n *Node) *guests {
	return &guests{
		node:     n,
		byKey:    make(map[string]*follower),
		watchers: make(map[string]*follower),
	}
}

// count returns the number of leaves that this node is a home to. Node.mu is held.
func (g *guests) count() int { return len(g.byKey) }

// vouchesFor reports whether a guest has named this node as a home. Node.mu is held.
func (g *guests) vouchesFor(key string) bool {
	guest := g.byKey[key]
	return guest != nil && guest.vouched
}

// connOf returns the connection of a guest, or nil. Node.mu is held.
func (g *guests) connOf(key string) *control.Conn {
	if guest := g.byKey[key]; guest != nil {
		return guest.conn
	}
	return nil
}

// beatOf returns the time between the beats of a guest, or 0. Node.mu is held.
func (g *guests) beatOf(key string) time.Duration {
	if guest := g.byKey[key]; guest != nil {
		return guest.beat
	}
	return 0
}

// anyComesFrom reports whether match holds for a guest, given the source of its connection and the address in its record.
func (g *guests) anyComesFrom(match func(source, own netip.Addr) bool) bool {
	g.node.mu.RLock()
	defer g.node.mu.RUnlock()
	for _, f := range g.byKey {
		if match(dial.AddrOf(f.conn.RemoteAddr()).Addr(), cmp.Or(f.latest, f.record).Addr.Addr()) {
			return true
		}
	}
	return false
}

// serveControl takes an inbound control connection, and returns when it has ended.
func (g *guests) serveControl(stream *mlnet.ControlStream, release func()) {
	n := g.node
	conn := control.New(stream, stream.End, n.timing.streamTimeout()/2, 0)
	kind, body, err := conn.Read()
	switch {
	case err != nil:
		// The peer has sent nothing usable. That is logged below, unless it has merely gone.
	case kind == wire.FrameShare:
		n.sharing.serve(conn, stream, release)
	case kind == wire.FrameCheck:
		err = n.reach.serveCheck(conn, stream, body)
	case kind == wire.FrameHello && n.identity != nil:
		err = g.serveHello(conn, stream, body, release)
	default:
		err = errors.New("it begins with no check, and with no hello of a node that has a certificate")
	}
	if err != nil && !mlnet.HungUp(err) && !errors.Is(err, control.ErrSilent) && !n.stopping() {
		n.count(&n.stats.StreamsRefused)
		n.quiet.Warn("closed the connection of a leaf, or of a member that watches leaves", "from", stream.RemoteAddr().String(), "err", err)
	}
}

// serveHello admits a leaf or a watcher, and serves it.
func (g *guests) serveHello(conn *control.Conn, stream *mlnet.ControlStream, body []byte, release func()) error {
	n := g.node
	hello, err := wire.ParseHello(body)
	if err != nil {
		return err
	}
	r, err := n.verifier.parseRecord(hello.Record, netip.AddrPort{})
	if err != nil {
		return err
	}
	checkPeer := func() error {
		peer, err := n.identity.Peer(stream.TLS)
		if err == nil && peer.Name != r.Name {
			return fmt.Errorf("%s shows the record of %s", peer.Name, r.Name)
		}
		return err
	}
	if err := checkPeer(); err != nil {
		return err
	}
	if r.Leaf && n.isLeaf() {
		// The leaf is refused below. If no member is left, this node may become one for it.
		n.reach.noteSought(dial.AddrOf(conn.RemoteAddr()).Addr())
	}
	f := &follower{conn: conn, record: r, beat: min(max(hello.Beat, minBeat), maxBeat)}
	if refusal := g.admitFollower(f); refusal != nil {
		return g.refuseHello(conn, r, refusal)
	}
	defer g.dropFollower(f)
	release()
	n.verifier.guardControl(conn, stream, func() error { return cmp.Or(checkPeer(), g.checkOwnRole()) })
	conn.SetBeat(f.beat)
	welcome := wire.Welcome{SeenAs: dial.AddrOf(conn.RemoteAddr()), Time: time.Now(), KeyID: n.Keys().IDs()[0]}
	if err := conn.Write(wire.FrameWelcome, welcome.Append(nil)); err != nil {
		return err
	}
	err = conn.Run(control.Handler{
		Frame: func(kind byte, body []byte) error { return g.handleFrame(stream.Context, f, kind, body) },
		More: func(b []byte) []byte { // also after each beat
			// A rotation passes a leaf by if it is started on a node that does not list it.
			if id := n.Keys().IDs()[0]; r.Leaf && id != welcome.KeyID {
				welcome.KeyID = id
				b = control.AppendFrame(b, wire.FrameKey, []byte(id))
			}
			return g.appendEntries(b, f)
		},
	})
	if err == errHangUp {
		return nil
	}
	return err
}

// checkOwnRole returns why this node may not be a home, or nil.
func (g *guests) checkOwnRole() error {
	n := g.node
	own := n.record(n.key)
	switch {
	case own.Leaf:
		return errors.New("it is a leaf")
	case own.Observer:
		return errors.New("it is an observer")
	case n.settings.MaxLeaves < 0:
		return errors.New("it is configured to take no leaves")
	case !n.verifier.mayBeHome(own):
		return errors.New(`its policy has no "home" line for it`)
	}
	return nil
}

// admitFollower registers f, in place of an earlier connection of its instance, or returns why not.
func (g *guests) admitFollower(f *follower) *wire.Refusal {
	n := g.node
	forNow := func(text string) *wire.Refusal { return &wire.Refusal{Cause: wire.RefusedForNow, Text: text} }
	if err := g.checkOwnRole(); err != nil {
		return &wire.Refusal{Cause: wire.RefusedForGood, Text: err.Error()}
	}
	r := f.record
	if r.Leaf && !n.limiter.Allow("hello "+r.Name, instanceRate) { // each is news for all members
		return forNow("that name connects too often")
	}
	if refusal := g.checkReleases(r); refusal != nil {
		return refusal
	}
	if r.Leaf {
		if err := g.becomeHome(); err != nil {
			return forNow(err.Error())
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	all, limit := g.watchers, n.settings.MaxMembers
	if r.Leaf {
		all, limit = g.byKey, n.settings.MaxLeaves
	}
	earlier := all[r.Key]
	switch {
	case n.stopping() || n.publisher.saysLeaf():
		// This node has begun to stop, or has become a leaf, since checkOwnRole.
		return forNow("it is leaving")
	case n.table.HasLeft(r.Key):
		return forNow(errDeparted.Error())
	case r.Leaf && n.table.Get(r.Key) == nil && n.isStale(r):
		// A replaced instance, or a new one whose clock went back; see refuseHello.
		return forNow(errStale.Error())
	case earlier != nil:
		// The client has reconnected before this node noticed the loss. It keeps its place, whatever the limits.
		earlier.conn.Close()
	case len(all) >= limit:
		return forNow(fmt.Sprintf("it has %d already, which is its limit", limit))
	case r.Leaf && !n.table.MayList(r.Name):
		return forNow(errFull.Error())
	case countConns(all, r) >= connsAllowed(r):
		return forNow(errInstances.Error())
	}
	all[r.Key] = f
	f.vouched = earlier != nil && earlier.vouched
	return nil
}

func countConns(all map[string]*follower, like *roster.Record) (count int) {
	for _, f := range all {
		if f.record.Name == like.Name && f.record.Observer == like.Observer {
			count++
		}
	}
	return count
}

func connsAllowed(r *roster.Record) int {
	switch {
	case r.Observer && r.Leaf:
		return maxConnsOfObserver
	case r.Observer:
		return maxWatchesOfObserver
	}
	return maxConnsOfName
}

// checkReleases refuses a new leaf while a member could not list it. Leaves that were there first stay.
func (g *guests) checkReleases(leaf *roster.Record) *wire.Refusal {
	if known := g.node.record(leaf.Key); !leaf.Leaf || known != nil && known.Leaf {
		return nil
	}
	for _, r := range g.node.records() {
		if r.Alive() && !wire.HasOnePort(r.Instance) {
			return &wire.Refusal{Cause: wire.RefusedForRelease, Text: r.Name}
		}
	}
	return nil
}

// refuseHello tells a leaf why it is not admitted. A stale one may have a clock that went back, and then raises its epoch.
func (g *guests) refuseHello(conn *control.Conn, r *roster.Record, refusal *wire.Refusal) error {
	n := g.node
	n.count(&n.stats.Leaves.Refused)
	if current := n.current(r.Name); refusal.Text == errStale.Error() && current != nil {
		_ = conn.Write(wire.FrameRecord, current.Raw) // the refusal fails too
	}
	if refusal.Cause == wire.RefusedForRelease {
		// The text must stay the bare name of that member, and no other home would take the leaf.
		n.quiet.Warn("refused a leaf: a member is of an earlier release; upgrade it", "peer", r.Name, "member", refusal.Text)
		return conn.Write(wire.FrameRefusal, refusal.Append(nil))
	}
	if refusal.Cause == wire.RefusedForNow {
		n.quiet.Warn("refused a leaf, or a member that watches leaves", "peer", r.Name, "reason", refusal.Text)
	}
	return g.refuse(conn, refusal.Cause, refusal.Text)
}

// refuse sends a refusal that names other members.
func (g *guests) refuse(conn *control.Conn, cause byte, reason string) error {
	n := g.node
	refusal := wire.Refusal{Cause: cause, Text: n.name + ": " + reason}
	if n.identity != nil {
		others := slices.DeleteFunc(n.homes.candidates(), func(r *roster.Record) bool { return !r.Alive() })
		pool := others[:min(len(others), 2*homePool)]
		rand.Shuffle(len(pool), func(i, j int) { pool[i], pool[j] = pool[j], pool[i] })
		for _, r := range pool[:min(len(pool), wire.MaxOthers)] {
			refusal.Others = append(refusal.Others, r.AddrFor(dial.AddrOf(conn.RemoteAddr()).Addr()))
		}
	}
	return conn.Write(wire.FrameRefusal, refusal.Append(nil))
}

// becomeHome tells the members, once, that they have to watch this node.
func (g *guests) becomeHome() error {
	n := g.node
	n.mu.Lock()
	g.left = time.Now() // keeps retireAsHome away
	was := n.publisher.saysHome()
	n.mu.Unlock()
	if was {
		return nil
	}
	err := n.publisher.update("become a home", func() error { return n.publisher.fit(func(md *codec.Metadata) { md.Home = !md.Leaf }) })
	if err == nil {
		n.publisher.announceRecord()
	}
	return err
}

// retireAsHome lets the members end their watches when no leaf has come for a while.
func (g *guests) retireAsHome() {
	n := g.node
	_ = n.publisher.update("cease to be a home", func() error { // after an error it stays one
		if !n.publisher.saysHome() || len(g.byKey) > 0 || time.Since(g.left) < homeLinger {
			return nil
		}
		return n.publisher.set(func(md *codec.Metadata) { md.Home = false })
	})
}

// dropFollower forgets f after its connection has ended, unless a newer one has taken its place.
func (g *guests) dropFollower(f *follower) {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()
	key := f.record.Key
	switch f {
	case g.watchers[key]:
		delete(g.watchers, key)
	case g.byKey[key]:
		delete(g.byKey, key)
		g.left = time.Now()
		g.tellWatchers(key)
		n.vouching.failUnlessVouched(key)
	}
}

// dropAll closes the connections to this node. Node.mu is held.
func (g *guests) dropAll() {
	for _, all := range []map[string]*follower{g.byKey, g.watchers} {
		for _, f := range all {
			f.conn.Close()
		}
	}
}

// errHangUp ends a control connection that has done nothing wrong.
var errHangUp = errors.New("the home hangs up")

// handleFrame takes a frame from a leaf or a watcher. ctx ends with the connection.
func (g *guests) handleFrame(ctx context.Context, f *follower, kind byte, body []byte) error {
	n := g.node
	limit, rate := "frames "+f.record.Key, otherRate
	if kind == wire.FrameMsg {
		limit, rate = "user messages "+f.record.Key, msgRate
	}
	// A client that sends too fast is not read for a while, which slows only that client.
	for !n.limiter.Allow(limit, rate) {
		if !await.Sleep(ctx, rate.Every) {
			break
		}
	}
	switch {
	case kind == wire.FrameMsg:
		g.forwardMsg(f, body)
	case kind == wire.FrameFollow:
		follow, err := wire.ParseFollow(body)
		if err != nil {
			return err
		}
		g.startFeed(f, follow)
	case !f.record.Leaf:
		// The remaining kinds are for leaves. A watcher's are ignored.
	case kind == wire.FrameRecord:
		return g.takeRecord(f, body)
	case kind == wire.FrameStay:
		return g.takeStay(f, body)
	case kind == wire.FrameState && len(body) <= MaxGossipState && !f.merged:
		// The one exchange of the gossip consumers' states on this connection.
		f.merged = true
		n.inbox.sendState(f.conn)
		n.inbox.mergeState(body)
	case kind == wire.FrameCheck:
		// The leaf wants to know whether it could be a member by now.
		check, err := wire.ParseCheck(body)
		if err == nil && n.limiter.Allow("check "+f.record.Name, checkRate) {
			n.spawn(func() { n.reach.dialBack(check, dial.AddrOf(f.conn.RemoteAddr()).Addr()) }) // the leaf sees it arrive, or not
		}
		return err
	}
	return nil
}

// takeRecord applies a leaf's new record.
func (g *guests) takeRecord(f *follower, raw []byte) error {
	n := g.node
	r, err := n.verifier.parseRecord(raw, netip.AddrPort{})
	if isUnknownCertificate(err) { // it was renewed; the handshake of the next connection brings it
		return errHangUp
	}
	if err != nil || r.Key != f.record.Key {
		return cmp.Or(err, errors.New("it has sent the record of another instance"))
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	f.latest = r
	// Before the leaf has named this node as a home, the record waits for takeStay.
	if f.vouched {
		n.vouching.vouch(r)
		g.tellWatchers(r.Key)
	}
	if r.Leaving { // so the leaf learns that it was heard
		return errHangUp
	}
	return nil
}

// takeStay begins to vouch for a leaf that has named this node as a home.
func (g *guests) takeStay(f *follower, body []byte) error {
	n := g.node
	stay, err := n.verifier.parseStay(f.record, body)
	if err != nil {
		return err
	}
	if !slices.Contains(stay.Homes, n.name) {
		return errors.New("it does not name this node as a home")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	r := cmp.Or(f.latest, f.record)
	f.vouched = true
	n.vouching.vouch(r.WithStay(stay))
	n.vouching.applyStay(r.Key, stay)
	g.tellWatchers(r.Key)
	return nil
}

// forwardMsg takes a FrameMsg one step further. A leaf's goes to any live instance, and a watcher's only to a guest.
func (g *guests) forwardMsg(from *follower, body []byte) {
	n := g.node
	key, msg := wire.CutAddressed(body)
	if key == n.key {
		n.handleMsg(msg)
		return
	}
	n.mu.RLock()
	to := n.table.Get(key)
	next := g.byKey[key]
	if next == nil && from.record.Leaf {
		next = g.watchers[key]
	}
	n.mu.RUnlock()
	switch {
	case len(msg) > wire.MaxPacket:
		n.count(&n.stats.Malformed)
	case next != nil:
		// The receiver is a client of this home too.
		next.conn.Send(wire.FrameMsg, body)
	case from.record.Leaf && to.Alive():
		// A member, which gets a packet, or a leaf of another home.
		_ = n.sendPacket(to, msg)
	}
}

// gossip passes a payload of Gossip on to this home's leaves, and reports how many could not take it.
func (g *guests) gossip(msg []byte) (dropped int) {
	g.node.mu.RLock()
	defer g.node.mu.RUnlock()
	for key, f := range g.byKey {
		if !f.record.Observer && !f.conn.Send(wire.FrameMsg, wire.Addressed(key, msg)) {
			dropped++
		}
	}
	return dropped
}
