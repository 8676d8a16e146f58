package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/liveness"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// exchanges performs memberlist's state exchanges, and compares member lists through probe acks to decide when one is due.
type exchanges struct {
	*core
	timing    *timing
	verifier  *verifier
	dialer    *dialer
	publisher *self.Publisher
	liveness  *liveness.Source
	port      *gossipPort
	agreement *agreement

	selfExchanges atomic.Uint64 // state exchanges that reached this node itself
	comparison    comparison
}

// exchange performs a full state exchange (a memberlist join or push/pull) with the node at addr. On success, this node
// has the peer's member list. The peer has also merged this node's state, unless the wait for that timed out.
func (x *exchanges) exchange(ctx context.Context, addr netip.AddrPort) error {
	began := time.Now()
	pushPull := func() error { return x.pushPull(ctx, addr) }
	err := mlnet.RepeatStep(ctx, pushPull)
	if err == nil && x.verifier.fetchCertificates(ctx, addr, began) {
		err = mlnet.RepeatStep(ctx, pushPull) // repeat, because memberlist dropped the records whose certificates were missing
	}
	return err
}

func (x *exchanges) pushPull(ctx context.Context, addr netip.AddrPort) error {
	x.publisher.Flush()
	ticket, end := x.transport.NewTicket(ctx, nil)
	defer end()
	certificate := x.certificate()
	withSelf := x.selfExchanges.Load()
	_, err := x.ml.Join([]string{ticket.Name + "/" + addr.String()})
	if err == nil {
		// Wait until the peer has merged this node's state. memberlist replies first, then merges, then closes the
		// connection.
		_ = ticket.AwaitClose(x.settings.profile.retryDial)
		if x.selfExchanges.Load() != withSelf {
			return mlnet.ErrLoopedBack
		}
		return nil
	}
	if cause := contextErrAfter(ctx, ticket.DialErr); cause != nil {
		return cause
	}
	if tooOld, ok := errors.AsType[*wire.TooOldError](ticket.ReadErr()); ok {
		return tooOldSeedError{tooOld}
	}
	err = explainExchange(x.identity, explainHandshake(x.identity, ticket.DialErr), err)
	if rejected, ok := errors.AsType[*CertificateError](err); ok && ticket.DialErr == nil && certificate != nil {
		x.verifier.noteRefusal(addr, ticket.Session(), certificate, rejected) // the dial succeeded, so the peer rejected this node, not the reverse
	}
	return err
}

// contextErr returns context.Cause(ctx). If the deadline has passed, it first waits for ctx to be done, because a
// network call can time out slightly earlier than the context.
func contextErr(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-ctx.Done()
	}
	return context.Cause(ctx)
}

func (x *exchanges) localState() []byte {
	s := wire.State{From: wire.Instance{Name: x.name, ID: x.instance}, Signed: x.identity != nil}
	var left []*roster.Record
	x.roster.RLock()
	records := []*roster.Record{x.roster.SelfLocked()}
	// Omit leaves, because their homes report them.
	for r := range x.table.Gossipers() {
		if r.Status == roster.Left {
			left = append(left, r)
		} else if s.Signed && r.Alive() && r.Key != x.key && r.Stamp > x.table.InMemberlist[r.Key] {
			records = append(records, r) // memberlist has an older record, or none
		}
	}
	x.roster.RUnlock()
	slices.SortFunc(left, func(a, b *roster.Record) int { return b.Since.Compare(a.Since) })
	records = append(records, left...)
	if s.Signed {
		// With certificates, peers accept a node's departure only in a record signed by that node.
		for _, r := range records[:min(len(records), wire.MaxRecords)] {
			s.Records = append(s.Records, r.Raw)
		}
	} else {
		for _, r := range left[:min(len(left), wire.MaxDeparted)] {
			s.Departed = append(s.Departed, wire.Instance{Name: r.Name, ID: r.Instance})
		}
	}
	return s.Append(nil)
}

func (x *exchanges) mergeState(b []byte) {
	s, err := wire.ParseState(b)
	if err == nil && s.Signed != (x.identity != nil) {
		err = errUnsigned
		if s.Signed {
			err = errSigned
		}
	}
	if err != nil {
		x.count(&x.stats.Malformed)
		x.quiet.Warn("rejected a peer's state", "err", err)
		return
	}
	if s.From.ID == x.instance {
		// This node has dialed itself under another address. pushPull sees the counter change.
		x.selfExchanges.Add(1)
		return
	}
	x.transport.NoteExchange(roster.Key(s.From.Name, s.From.ID))
	x.verifier.noteAccepted()
	for _, id := range s.Departed {
		x.liveness.ApplyGoodbye(roster.Key(id.Name, id.ID))
	}
	for _, r := range s.Records {
		x.liveness.MergeRecord(r)
	}
	x.port.offerTo(x.roster.Record(roster.Key(s.From.Name, s.From.ID)))
}

// Gossip reaches each node only with high probability. When many nodes join at once, a few pairs miss each other until
// memberlist's next state exchange: every 5 s in a small cluster, every 30 s at 1,000 nodes. To repair this sooner,
// each probe ack carries a digest of the live members. A node whose digest keeps differing exchanges states with a
// peer.
//
// An ack's payload starts with a type byte and the 8-byte digest. The rest depends on the type.
const (
	ackChanging = 1 // followed by the node's record if it has a certificate
	ackSettled  = 2 // followed by the 8-byte digest of broadcasts; see gossip_offer.go

	digestSize  = 1 + 8
	settledSize = digestSize + 8

	digestIntervals = 10 // gossip intervals that must pass after the last match before a repair
	digestMisses    = 2  // consecutive mismatches that trigger a repair
)

type comparison struct {
	mu      sync.Mutex
	agreed  time.Time // time of the latest match
	misses  int
	next    time.Time // earliest time of the next repair
	backoff time.Duration
}

func (x *exchanges) ackPayload() []byte {
	broadcasts := x.port.digest()
	x.roster.RLock()
	defer x.roster.RUnlock()
	if x.agreement.isSettled() {
		b := binary.BigEndian.AppendUint64([]byte{ackSettled}, x.table.Digest)
		return binary.BigEndian.AppendUint64(b, broadcasts)
	}
	b := binary.BigEndian.AppendUint64([]byte{ackChanging}, x.table.Digest)
	if x.identity != nil {
		b = append(b, x.roster.SelfLocked().Raw...)
	}
	return b
}

func (x *exchanges) handleAck(other *memberlist.Node, took time.Duration, payload []byte) {
	x.timing.noteRoundTrip(other.Name, took)
	x.compareAck(payload)
	isChanging := len(payload) >= digestSize && payload[0] == ackChanging && (len(payload) > digestSize) == (x.identity != nil)
	if !isSettledAck(payload) && !isChanging {
		return // not a Parley node, or an unknown payload type
	}
	if r := x.roster.Record(other.Name); r != nil && isSettledAck(payload) {
		x.port.compare(r, binary.BigEndian.Uint64(payload[digestSize:]))
	}
	if isChanging && x.identity != nil {
		// The ack carries the peer's record, in case gossip has not delivered it.
		x.liveness.MergeRecord(payload[digestSize:])
	}
	x.roster.RLock()
	same := x.table.Digest == binary.BigEndian.Uint64(payload[1:digestSize])
	x.roster.RUnlock()
	if !same {
		x.agreement.noteChange()
	}
	if x.comparison.repairDue(same, time.Now(), x.repairDelay(), x.settings.profile.recheck) {
		if r := x.roster.Record(other.Name); r != nil {
			x.requestExchange(x.dialer.Addr(r))
		}
	}
}

func (x *exchanges) handleLateAck(key string, took time.Duration, payload []byte) {
	x.timing.noteLateAck(key, took)
	x.compareAck(payload)
}

func (x *exchanges) compareAck(payload []byte) {
	if isSettledAck(payload) && bytes.HasPrefix(x.ackPayload(), payload[:digestSize]) {
		x.agreement.note(allAgree)
	} else {
		x.agreement.note(mayDiffer)
	}
}

// needsExchange reports whether to run a periodic state exchange. It must be called exactly once for each exchange that
// is due. Exchanges continue while a peer rejects this node's certificate, because only a handshake shows that the
// rejection has ended.
func (x *exchanges) needsExchange() bool {
	return x.agreement.needsExchange() || x.verifier.refusal().Node != ""
}

func isSettledAck(payload []byte) bool {
	return len(payload) >= settledSize && payload[0] == ackSettled
}

// repairDelay returns how long gossip may take to converge before a mismatch triggers a repair.
func (x *exchanges) repairDelay() time.Duration {
	return x.clock.Scaled(digestIntervals * x.clock.Gossip)
}

// repairDue records the result of a digest comparison, and reports whether to exchange states now. A repair needs two
// consecutive mismatches, and no match within the last delay. While repairs have no effect, the backoff between them
// doubles up to maxBackoff.
//
// The delay counts from the last match, not from the last change to the member list, because constantly changing tags
// or observers would otherwise postpone the repair forever. The backoff is needed because a mismatch can be permanent,
// for example if one node rejects a member that the others accept.
func (c *comparison) repairDue(same bool, now time.Time, delay, maxBackoff time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if same {
		c.misses = 0
		c.agreed = now
		return false
	}
	c.misses++
	if now.Sub(c.agreed) < delay || c.misses < digestMisses || now.Before(c.next) {
		return false
	}
	// Reset the backoff after a long time without a repair, because the last repair evidently worked.
	if now.Sub(c.next) > maxBackoff {
		c.backoff = 0
	}
	c.misses = 0
	first := 2 * delay
	c.backoff = min(max(2*c.backoff, first), max(maxBackoff, first))
	c.next = now.Add(pace.Jitter(c.backoff))
	return true
}

func (c *comparison) noteHelped(next time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.backoff = 0
	c.next = next
}

// settleExchanges is the number of state exchange intervals without a change after which the member list counts as
// settled.
const settleExchanges = 3

// agreement decides whether memberlist's periodic state exchanges run. Each exchange costs a TLS handshake, so
// exchanges are skipped while probe acks show that the nodes are in sync. They run in these cases:
//   - The digest of the member list differs.
//   - An ack is missing, for example because UDP is blocked.
//   - This node's or a peer's member list changed recently. The digests do not cover suspicions, refutations and
//     goodbyes.
type agreement struct {
	clock *part.Clock

	mu       sync.Mutex
	changed  time.Time // when the member list last changed, or differed from a peer's
	evidence evidence  // results of the probes since the last periodic exchange was due
}

// evidence summarizes the probe results of one interval. A higher value overrides a lower one.
type evidence uint8

const (
	noAcks evidence = iota
	allAgree
	mayDiffer
)

// noteChange may be called with any lock held.
func (a *agreement) noteChange() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.changed = time.Now()
}

func (a *agreement) isSettled() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.changed) > settleExchanges*a.clock.ExchangeInterval()
}

func (a *agreement) noteMissedAck() { a.note(mayDiffer) }

func (a *agreement) note(e evidence) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.evidence = max(a.evidence, e)
}

// needsExchange reports whether this node may be out of sync with its peers, and resets the evidence.
func (a *agreement) needsExchange() bool {
	a.mu.Lock()
	shown := a.evidence
	a.evidence = noAcks
	a.mu.Unlock()
	return shown != allAgree || !a.isSettled()
}
