package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// exchangeTrips bounds the round trips of exchange: up to three streams of three each, and some to spare.
const exchangeTrips = 12

// exchange swaps states with the node at addr, which memberlist calls both a join and a push/pull.
// After a nil error this node has the peer's list, and the peer lists this node unless it is very slow.
func (j *joiner) exchange(ctx context.Context, addr netip.AddrPort) error {
	began := time.Now()
	err := j.pushPull(ctx, addr)
	if err == nil && j.node.verifier.fetchCertificates(ctx, addr, began) {
		err = j.pushPull(ctx, addr) // memberlist has dropped the records that could not be verified
	}
	return err
}

func (j *joiner) pushPull(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	n.publisher.flush()
	ticket, end := n.transport.NewTicket(ctx, nil)
	defer end()
	certificate := n.certificate()
	withSelf := j.selfExchanges.Load()
	_, err := n.ml.Join([]string{ticket.Name + "/" + addr.String()})
	if err == nil {
		// memberlist replies first, then merges, then closes the connection.
		ticket.AwaitClose(n.settings.profile.retryDial)
		if j.selfExchanges.Load() != withSelf && n.view.isAlone() {
			return ErrSelf // addr is an alias, such as a forwarded port
		}
		return nil
	}
	if cause := endedIn(ctx, ticket.DialErr); cause != nil {
		return cause
	}
	err = explainExchange(n.identity, n.verifier.explainHandshake(ticket.DialErr), err)
	if rejected, ok := errors.AsType[*CertificateError](err); ok && ticket.DialErr == nil && certificate != nil {
		n.verifier.noteRefusal(addr, certificate, rejected) // with a DialErr it is this node that rejects the peer
	}
	return err
}

// ended returns the cause of ctx, also when its deadline has just passed and
// the network has noticed first.
func ended(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-ctx.Done()
	}
	return context.Cause(ctx)
}

// MaxGossipState is the maximum size in bytes of the state that the consumer registered with
// [Node.AttachGossip] can add to a state exchange. A larger state is omitted and counted in
// Stats.StateTooLarge.
//
// Deprecated:
// Internal to Parley. Use package broadcast, or [Node.Share] for state.
const MaxGossipState = 192 << 10

// localState returns this node's part of a state exchange.
func (j *joiner) localState() []byte {
	n := j.node
	s := wire.State{From: wire.Instance{Name: n.name, ID: n.instance}, Signed: n.identity != nil, Consumer: n.inbox.state()}
	var left []*roster.Record
	n.mu.RLock()
	records := []*roster.Record{n.table.Get(n.key)}
	for r := range n.table.Listed() {
		if r.Leaf {
			continue // homes tell of them, and earlier releases would reject their records
		}
		if r.Status == roster.Left {
			left = append(left, r)
		} else if s.Signed && r.Alive() && r.Key != n.key && r.Stamp > n.table.InMemberlist[r.Key] {
			records = append(records, r) // memberlist has an older record, or none
		}
	}
	n.mu.RUnlock()
	slices.SortFunc(left, func(a, b *roster.Record) int { return b.Since.Compare(a.Since) })
	records = append(records, left...)
	if s.Signed {
		// A goodbye counts only as the signed record of the node that has left.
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

// mergeState applies a peer's part of a state exchange.
func (j *joiner) mergeState(b []byte) {
	n := j.node
	s, err := wire.ParseState(b)
	if err == nil && s.Signed != (n.identity != nil) {
		// Only one of the two nodes has a certificate.
		err = errUnsigned
		if s.Signed {
			err = errSigned
		}
	}
	if err != nil {
		n.count(&n.stats.Malformed)
		n.quiet.Warn("rejected a peer's state", "err", err)
		return
	}
	if s.From.ID == n.instance {
		// This node has dialed itself under another address. pushPull reports that.
		j.selfExchanges.Add(1)
		return
	}
	n.transport.NoteExchange(roster.Key(s.From.Name, s.From.ID))
	n.verifier.noteAccepted()
	for _, id := range s.Departed {
		n.applyGoodbye(roster.Key(id.Name, id.ID))
	}
	for _, r := range s.Records {
		n.mergeRecord(r)
	}
	n.inbox.mergeState(s.Consumer)
}
