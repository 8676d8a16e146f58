package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/demand"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

// sharing connects the node to package share, which replicates shared states and maps. It implements share.Cluster,
// which provides the member list, the policy and connections.
type sharing struct {
	*share.Sharer
	*core
	dialer    *dialer
	publisher *self.Publisher
	contacts  *contacts
	demand    *demand.Demand

	// falseMatches records false positives of members' Bloom filters of shared states. It maps a stateAt to the filter.
	falseMatches sync.Map

	joins atomic.Int32 // number of joins in progress
}

// maxDigestInterval caps the digest interval, so that states converge within seconds after a partition even with the
// WAN profile.
const maxDigestInterval = time.Second

func newSharing(c *core, d *dialer, p *self.Publisher, contacts *contacts, leaves *demand.Demand) *sharing {
	s := &sharing{core: c, dialer: d, publisher: p, contacts: contacts, demand: leaves}
	s.Sharer = share.New(s, wire.Instance{Name: c.name, ID: c.instance}, min(c.clock.Probe, maxDigestInterval), c.quiet)
	return s
}

// announce publishes the names of the shared states in the node's record. op describes the operation in errors.
func (s *sharing) announce(op string) error {
	return s.publisher.Update(op, func() error { return s.publisher.SetStatesLocked(s.Names()) })
}

// beginJoin prevents states from counting as synced until end is called.
func (s *sharing) beginJoin() (end func()) {
	s.joins.Add(1)
	return func() {
		s.joins.Add(-1)
		s.roster.Wake()
	}
}

// drain hands the shared states over to other nodes before the goodbye, and waits for pending changes to be sent.
func (s *sharing) drain(ctx context.Context, goodbyeTime time.Duration) error {
	if s.stopping() {
		return nil
	}
	ctx, cancel := await.Share(ctx, s.drainShare(ctx, goodbyeTime))
	defer cancel()
	flushing, cancel := await.Share(ctx, 0.5) // flushing gets only half, because peers can fetch the changes later
	defer cancel()
	if err := s.Drain(ctx); err != nil {
		return wiring.DataLoss(fmt.Errorf("cluster: leave: %w", err))
	}
	if !s.Flush(flushing) && flushing.Err() != nil {
		s.log.Warn("leaving before all peers have received the latest shared state changes; they can fetch the changes from other peers")
	}
	return nil
}

// drainShare returns the fraction of ctx's remaining time that drain may use: whatever the goodbye does not need, but
// at least a tenth.
func (s *sharing) drainShare(ctx context.Context, goodbyeTime time.Duration) float64 {
	const least = 0.1
	end, _ := ctx.Deadline()
	left := time.Until(end)
	if left <= 0 { // no deadline, or it has passed
		return least
	}
	spare := left - goodbyeTime - s.clock.Gossip
	spare -= min(spare/4, goodbyeTime) // keep a margin, because a frozen peer also delays the goodbye
	return max(float64(spare)/float64(left), least)
}

// IdleDelay halves the digest rate of a leaf that saves power, and aligns the digests with its heartbeats, when its
// radio is on anyway.
func (s *sharing) IdleDelay(least time.Duration) time.Duration {
	if !s.savesPower() {
		return least
	}
	return time.Until(s.clock.After(time.Now().Add(2*least), homeconn.PowerSaveInterval))
}

func (s *sharing) Changed() <-chan struct{} { return s.roster.NextChange() }

// IsJoining reports whether state cannot count as synced yet. It must read joins last, because a join increments joins
// before it clears Hidden or meets a peer.
func (s *sharing) IsJoining(state string) bool {
	return s.transport.Hidden.Load() || s.contacts.checkJoined() != nil || s.joins.Load() > 0 || !s.needHolders(state, 0)
}

func (s *sharing) Self(state string) share.Peer { return s.peerOf(s.roster.Self(), state) }

func (s *sharing) Peers(state string) (peers []share.Peer) {
	s.needHolders(state, writerRestartTime)
	has := make(map[wirefmt.ServiceFilter]bool) // most nodes have the same filter
	records := s.roster.Live
	if state == share.CharterState {
		records = s.charterSharers
	}
	for _, r := range records() {
		if _, known := has[r.States]; !known {
			has[r.States] = share.IsReserved(state) || r.States != "" && r.States.MayHave(state)
		}
		if has[r.States] && r.Name != s.name {
			peers = append(peers, s.peerOf(r, state))
		}
	}
	return peers
}

func (s *sharing) Find(state string, who wire.Instance) (share.Peer, bool) {
	r := s.roster.Record(roster.Key(who.Name, who.ID))
	if !r.Alive() || r.Observer || r.Key == s.key {
		return share.Peer{}, false
	}
	return s.peerOf(r, state), true
}

func (s *sharing) HasLeft(peer share.Peer) bool {
	r := s.roster.Record(roster.Key(peer.Name, peer.Instance))
	return r != nil && r.Status == roster.Left
}

// peerOf may verify a certificate, so call it without the roster's lock.
func (s *sharing) peerOf(r *roster.Record, state string) share.Peer {
	peer := share.Peer{Name: r.Name, Instance: r.Instance, Epoch: r.Epoch, Leaf: r.Leaf, SavesPower: s.dialer.conns.SavesPower(r), Writes: true}
	if id := s.identity; id != nil && !share.IsReserved(state) {
		certified, err := certifiedPeer(id, r)
		peer.Writes = err == nil && id.Allows(certified, writeKind, state)
	}
	return peer
}

const writeKind = "write"

func (s *sharing) SendPacket(to wire.Instance, msg []byte) {
	if r := s.roster.Record(roster.Key(to.Name, to.ID)); r.Alive() && !s.stopping() {
		_ = s.dialer.sendWithFallback(r, msg)
	}
}

func (s *sharing) Dial(ctx context.Context, to share.Peer) (share.Conn, error) {
	r := s.roster.Record(roster.Key(to.Name, to.Instance))
	if !r.Alive() {
		return share.Conn{}, errors.New("the peer is no longer a live member")
	}
	stream, err := s.dialer.openStreamTo(ctx, r)
	if err != nil {
		return share.Conn{}, err
	}
	conn := s.connOf(control.New(stream, stream.End, share.HeartbeatInterval, stream.RoundTrip), stream)
	conn.Peer = r.Name
	_ = conn.Control.Write(wire.FrameShare, nil) // a failure here also fails the first read
	return conn, nil
}

func (s *sharing) Explain(err error) error {
	if rejected, ok := errors.AsType[*control.RejectedError](err); ok {
		return explainRejection(s.identity, wire.ErrorText([]byte(rejected.Text)))
	}
	return err
}

// serve serves a control connection that started with FrameShare. release frees its gossip stream slot.
func (s *sharing) serve(conn *control.Conn, stream *mlnet.ControlStream, release func()) {
	release()
	conn.SetHeartbeatInterval(share.HeartbeatInterval)
	c := s.connOf(conn, stream)
	if err := s.Serve(c); err != nil && !mlnet.IsPeerClosed(err) && !errors.Is(err, control.ErrSilent) && !s.stopping() {
		s.quiet.Warn("closed a shared state connection", "peer", c.Peer, "err", err)
	}
}

func (s *sharing) connOf(conn *control.Conn, stream *mlnet.ControlStream) share.Conn {
	c := share.Conn{Control: conn, Peer: stream.RemoteAddr().String(), Writes: func(string) (bool, error) { return true, nil }}
	id := s.identity
	if id == nil {
		return c
	}
	if peer, err := id.Peer(stream.TLS); err == nil {
		c.Peer = peer.Name
	}
	c.Permit = s.gate.Permit(func() error {
		_, err := id.Peer(stream.TLS)
		return err
	})
	c.Writes = func(state string) (bool, error) {
		peer, err := id.Peer(stream.TLS) // recheck each time, to catch revocation and expiry
		return err == nil && (share.IsReserved(state) || id.Allows(peer, writeKind, state)), err
	}
	return c
}

// charterSharers returns the live nodes with which this node replicates the charter and the certificate register. These
// are normally the members and the issuers. The list is empty if this node receives the charter from its homes. A leaf
// that has lost its homes replicates with the other live leaves.
func (s *sharing) charterSharers() []*roster.Record {
	if s.identity == nil {
		return nil
	}
	issuers := friend.Of(s.identity).Charter.State().Issuers()
	s.roster.RLock()
	defer s.roster.RUnlock()
	if s.roster.IsLeaf() && len(s.dialer.conns.Homes) == 0 && !slices.Contains(issuers, s.name) {
		// Replicate with the other leaves, because a revocation may have reached only some of them before they lost
		// their homes.
		return slices.DeleteFunc(slices.Collect(s.table.Listed()), func(r *roster.Record) bool { return !r.Leaf || !r.Alive() })
	}
	hasHomes := s.roster.IsLeaf() || s.settings.Observer && len(s.dialer.conns.Homes) > 0
	if hasHomes && !slices.Contains(issuers, s.name) {
		return nil
	}
	records := slices.Collect(s.table.Gossipers())
	for _, name := range issuers {
		if r := s.table.Current(name); r != nil && r.Leaf {
			records = append(records, r)
		}
	}
	return slices.DeleteFunc(records, func(r *roster.Record) bool { return !r.Alive() })
}
