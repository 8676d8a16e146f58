package cluster

import (
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/catalog"
	"github.com/parley-mesh/parley/cluster/internal/demand"
	"github.com/parley-mesh/parley/cluster/internal/home"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/leaf"
	"github.com/parley-mesh/parley/cluster/internal/link"
	"github.com/parley-mesh/parley/cluster/internal/liveness"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/reach"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/self"
)

// parts lists the parts of a node from the bottom up. Each uses only those before it, and none uses the Node.
type parts struct {
	events   *events       // the queues of Node.Events
	timing   *timing       // measures load and tunes memberlist
	rounds   *mlnet.Rounds // sends gossip
	verifier *verifier     // authenticates records, seals and connections
	conns    *homeconn.Set // the connections between leaves and homes
	dialer   *dialer       // connections and user messages to other nodes

	publisher *self.Publisher // this node's own record
	contacts  *contacts       // the seeds and remembered members that the node expects

	// The two sources of liveness reports.
	liveness *liveness.Source  // applies the reports of memberlist
	presence *presence.Tracker // applies the reports of homes

	conflicts *conflicts     // other instances with this node's name
	demand    *demand.Demand // the leaves that this node asks its homes for
	leaf      *leaf.Leaf     // this node as a leaf
	home      *home.Server   // this node as a home
	reach     *reach.Monitor // whether this node can be dialed

	catalog        *catalog.Catalog // services that do not fit in the metadata
	lookups        *lookups         // finds a node, or explains why not
	topicDirectory *topicDirectory  // matches publishers with subscribers
	sharing        *sharing         // shared states
	port           *gossipPort      // broadcasts

	enforcer    *enforcer    // applies revocations and expiry to the member list
	revocations *revocations // published revocation lists
	agreement   *agreement   // whether periodic state exchanges are needed
	exchanges   *exchanges   // state exchanges and probe acks
	joiner      *joiner      // joins, and rejoins
}

// assemble builds the parts. A part reaches those above it only through the events and handlers that they register.
func (n *Node) assemble() {
	c, s := n.core, n.settings
	config := n.memberlistConfig()
	s.untuned = *config

	c.clock = &part.Clock{
		Gossip: config.GossipInterval, Probe: config.ProbeInterval, Heartbeat: 2 * config.ProbeInterval, Exchange: s.profile.memberlist.PushPullInterval,
		Suspicion: time.Duration(config.SuspicionMult) * config.ProbeInterval, Stream: config.TCPTimeout,
		Query: s.profile.queryTimeout, JoinGrace: s.profile.joinGrace, Roster: c.roster,
	}
	env := part.Env{
		Name: c.name, Key: c.key, Instance: c.instance, Observer: s.Observer, Roster: c.roster, Table: c.table, Clock: c.clock,
		Ctx: c.ctx, Go: c.spawn, Deliver: n.handleMsg, Limiter: &c.limiter,
		Log: c.log, Quiet: c.quiet, MemberLog: c.memberLog, RejoinLog: c.rejoinLog,
	}

	n.events = newEvents(c)
	n.timing = &timing{core: c, config: config, trips: make(map[string]tripSamples)}
	n.rounds = mlnet.NewRounds(mlnet.RoundsConfig{Clock: c.clock, Fanout: n.timing.fanout, ToDead: config.GossipToTheDeadTime, Failed: c.noteUnsentGossip})
	n.verifier = &verifier{core: c}
	n.conns = homeconn.NewSet(env, s.MaxLeaves >= 0)
	n.dialer = newDialer(c, n.verifier, n.conns)

	n.publisher = self.New(env, self.Config{
		Metadata: s.metadata, Identity: c.identity, Gap: s.profile.publishGap,
		Gossip: c.gossipRecord, SendPacket: n.dialer.SendPacket, ClosedError: c.closedError,
	})
	n.contacts = newContacts(c, n.dialer)

	n.liveness = liveness.New(env, liveness.Config{
		Prober: n.dialer, Parse: n.verifier.parseSent, LongTimeout: s.profile.retryDial, MaxMembers: s.MaxMembers,
		Inject:          func(msg []byte) { c.transport.Inject(msg) },
		RequestExchange: func(r *roster.Record) { c.requestExchange(n.dialer.Addr(r)) },
	})
	n.presence = presence.New(env, n.conns, n.dialer, n.verifier)

	n.conflicts = newConflicts(c, n.events, n.dialer, n.publisher, n.liveness)
	n.demand = demand.New(env, n.conns, n.presence, &n.dialer.Conns, s.LeavesOnDemand && c.identity != nil)
	n.leaf = leaf.New(env, leaf.Config{
		Conns: n.conns, Presence: n.presence, Demand: n.demand, Dialer: n.dialer, Signer: n.publisher,
		Network: s.network, IsWatched: n.watch.IsLive, SavePower: s.SavePower, NoDirect: s.NoLeafDirect,
	})
	n.home = home.New(env, home.Config{
		Conns: n.conns, Presence: n.presence, Publisher: n.publisher, Verifier: n.verifier, Sender: n.dialer,
		MaxLeaves: s.MaxLeaves, MaxMembers: s.MaxMembers,
	})
	n.reach = reach.New(env, reach.Config{
		Conns: n.conns, Leaf: n.leaf, Publisher: n.publisher, Dialer: n.dialer, Watch: n.watch,
		Forced: s.whyAlwaysLeaf(), NoLeaf: s.whyNoLeaf(), SavePower: s.SavePower, Advertise: s.advertise, Lookup: s.hooks.lookup,
		HasSeed: n.contacts.hasOtherSeed, Explain: explainDialBack,
	})

	n.catalog = catalog.New(env, catalog.Config{
		Sender: n.dialer, Publisher: n.publisher, VerifySeal: n.verifier.verifySeal, MergeRecord: n.liveness.MergeRecord,
		IsSecured: c.identity != nil, Prefetch: !s.wired().NoPrefetch, MaxPacket: c.maxPacket(),
	})
	n.lookups = &lookups{core: c, verifier: n.verifier, conns: n.conns, contacts: n.contacts, presence: n.presence, demand: n.demand, catalog: n.catalog}
	n.topicDirectory = newTopicDirectory(c, n.conns, n.contacts, n.presence, n.home, n.catalog)
	n.sharing = newSharing(c, n.dialer, n.publisher, n.contacts, n.demand)
	n.port = &gossipPort{core: c, verifier: n.verifier, dialer: n.dialer, home: n.home, lookups: n.lookups, links: link.NewPool(c.ctx, c.spawn)}

	n.enforcer = &enforcer{core: c, verifier: n.verifier, publisher: n.publisher, liveness: n.liveness, presence: n.presence, home: n.home, sharing: n.sharing}
	n.revocations = &revocations{core: c, sharing: n.sharing, enforcer: n.enforcer}
	n.agreement = &agreement{clock: c.clock}
	n.exchanges = &exchanges{
		core: c, timing: n.timing, verifier: n.verifier, dialer: n.dialer, publisher: n.publisher,
		liveness: n.liveness, port: n.port, agreement: n.agreement, comparison: comparison{agreed: time.Now()},
	}
	n.joiner = &joiner{
		contacts: n.contacts, verifier: n.verifier, publisher: n.publisher, presence: n.presence, conflicts: n.conflicts, leaf: n.leaf,
		reach: n.reach, topicDirectory: n.topicDirectory, sharing: n.sharing, enforcer: n.enforcer, exchanges: n.exchanges, timing: n.timing,
	}
}

// subscribe connects the events of parts to those parts that do not subscribe themselves.
func (n *Node) subscribe() {
	n.roster.FirstPeers.Subscribe(func(*roster.Record) {
		if n.trust != nil {
			// Fetch any revocations that this node missed while it was alone, because they may include the new peer.
			n.trust.MarkStale()
		}
	})
	n.roster.Changes.Subscribe(func(c roster.Change) {
		if !c.Record.Leaf {
			n.agreement.noteChange()
		}
	})
	n.adapter.OnSuspicion = n.rounds.Wake
	n.conns.Frames.Add(n.verifier.handleKeyFrame)
	n.publisher.Flushes.Subscribe(func(struct{}) { n.leaf.SendRecord() })
	n.conflicts.surrenders.Subscribe(n.retire)
	n.leaf.Admitted.Subscribe(func(*homeconn.Home) { n.reach.NoteAdmittedLocked() })
	n.home.Frames.Add(n.serveLeafCheck)
	n.home.Offer = n.port.offerFor
	n.reach.Moves.Subscribe(func(netip.Addr) {
		n.joiner.stopResponders()
		n.home.DisconnectAllLocked()
	})
	n.reach.Promotions.Subscribe(func(member netip.AddrPort) {
		// memberlist received nothing while this node was a leaf. On failure, liveness checks trigger further exchanges.
		_ = n.joiner.attempt(n.ctx, member)
	})
}

func (n *Node) noteMemberGossip() {
	n.rounds.Wake()
	n.agreement.noteChange()
}
