package catalog

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func (c *Catalog) sendQuery(ctx context.Context, owner *roster.Record, q wirefmt.ServiceQuery) {
	c.Counts.Asked.Add(1)
	q.From, q.FromInstance = c.Name, c.Instance
	payload, err := q.Append(nil)
	if err == nil && c.IsSecured {
		payload, err = c.signRequest(wire.MsgQuery, payload)
	}
	switch {
	case err != nil:
	case !q.Stream && owner.Leaf: // a leaf does not list observers, so include this node's record
		err = c.Sender.SendPacket(owner, wire.UserMsg(wire.MsgQueryWithRecord, wire.Sized(c.Roster.Self().Raw), payload))
	case !q.Stream:
		err = c.Sender.SendPacket(owner, wire.UserMsg(wire.MsgQuery, payload))
	case !c.IsSecured:
		err = c.Sender.SendStream(ctx, owner, wire.UserMsg(wire.MsgQuery, payload))
	default: // include the record, because the owner may not list this node
		err = c.Sender.SendStream(ctx, owner, wire.UserMsg(wire.MsgQueryWithRecord, wire.Sized(c.Roster.Self().Raw), payload))
	}
	if err != nil {
		c.Log.Debug("cannot send a service query; retrying", "peer", owner.Name, "err", err)
	}
}

// answerTime returns the timeout for an instance to answer a query packet. r may be nil.
func (c *Catalog) answerTime(r *roster.Record) time.Duration {
	answer := c.Clock.Query
	roundTrip := c.Sender.RoundTrip(r)
	if r != nil && r.Leaf { // allow extra time, because the round trip from home to leaf is unknown
		return 2*answer + 2*roundTrip
	}
	return max(answer, 2*roundTrip)
}

// HandleAnswer passes an answer to the fetch that is waiting for it, without blocking.
func (c *Catalog) HandleAnswer(payload []byte) {
	var seal []byte
	if c.IsSecured {
		seal, payload = wire.CutSized(payload)
	}
	if token, ok := wirefmt.ServiceAnswerToken(payload); !ok {
		c.Counts.Malformed.Add(1)
	} else if !c.fetcher.Deliver(token, seal, payload) {
		c.Counts.Unasked.Add(1)
	}
}

// storeAnswer verifies, applies and counts an answer from owner. a is nil if the query timed out.
func (c *Catalog) storeAnswer(owner *roster.Record, a *servicesync.Answer) error {
	if a == nil {
		c.Counts.Lost.Add(1)
		return context.DeadlineExceeded
	}
	err := c.VerifySeal(owner.Name, a.Seal, wire.PurposeServices, a.Body)
	if err == nil {
		err = c.storeServices(owner, a)
	}
	if err != nil {
		c.Quiet.Warn("rejected a node's services", "peer", owner.Name, "err", err)
		c.Counts.Rejected.Add(1)
		return err
	}
	c.Counts.Learned.Add(1)
	c.Counts.LearnedBytes.Add(uint64(len(a.Body)))
	return nil
}

func (c *Catalog) storeServices(owner *roster.Record, a *servicesync.Answer) error {
	set, changes, err := a.Apply(owner)
	if err != nil {
		return err
	}
	c.Roster.Lock()
	defer c.Roster.Unlock()
	r := c.Table.Get(owner.Key)
	if !r.Alive() || r.Revision == 0 {
		return nil // the node is gone, or has no more services to fetch
	}
	if err := c.Roster.StoreServicesLocked(r, set); err != nil {
		return err
	}
	for _, s := range changes {
		c.Roster.NoteIfDisallowed(r, s.Name, s.Endpoint)
	}
	return nil
}
