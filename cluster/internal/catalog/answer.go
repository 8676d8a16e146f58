package catalog

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// streamAnswerRate limits the answers sent over streams to one instance.
var streamAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 1}

// nameAnswerRate limits the answers sent over streams to all instances of one name.
var nameAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 8}

// HandleQuery answers a service query without blocking. The answer goes to the address in the sender's record, so a
// forged source address cannot redirect it. record is the record that accompanied the query, if any.
func (c *Catalog) HandleQuery(record, payload []byte) {
	request := c.parseRequest(wire.MsgQuery, payload)
	q, err := wirefmt.ParseServiceQuery(request.Body)
	// Reject a UDP query that includes a record, because the reply would go to any address that the record claims. A
	// leaf accepts such a query, because its home routes the reply.
	if err != nil || record != nil && !q.Stream && !c.Roster.IsLeaf() {
		c.Counts.Malformed.Add(1)
		return
	}
	key := roster.Key(q.From, q.FromInstance)
	from := c.Roster.Record(key)
	if !from.Alive() && record != nil {
		// The sender is not listed here, but has included its signed record.
		from = c.MergeRecord(record)
	}
	switch {
	case !from.Alive() || from.Key != key || key == c.Key || q.Owner != c.Instance:
		// The sender is not a live peer, or addressed an earlier instance at this address.
		c.Counts.FromStrangers.Add(1)
	case !c.acceptRequest(request, from):
		c.Counts.Busy.Add(1)
	case !c.answer(from, q):
		c.Counts.Busy.Add(1)
	}
}

// answer sends the answer to q in a packet if possible, and otherwise over a stream. It returns false if a limit
// prevents the stream.
func (c *Catalog) answer(to *roster.Record, q wirefmt.ServiceQuery) bool {
	if !q.Stream && c.sendAnswer(to, q, false) {
		return true
	}
	if !c.Limiter.Allow("stream "+to.Key, streamAnswerRate) || !c.Limiter.Allow("streams "+to.Name, nameAnswerRate) {
		return false
	}
	return c.startStreamAnswer(to, q)
}

// startStreamAnswer sends the answer over a stream in the background, or returns false if the memory budget is
// exhausted. The budget is divided by host, so a peer that reads slowly delays only its own host's answers, however
// many node names it uses.
func (c *Catalog) startStreamAnswer(to *roster.Record, q wirefmt.ServiceQuery) bool {
	const connection = 64 << 10 // estimated memory per connection, in bytes
	ctx, release := context.WithCancel(c.Ctx)
	if !c.Sender.ReserveMemory(ctx, to, connection+c.Roster.Self().Fetched.Bytes) {
		release()
		return false
	}
	return c.Go(func() {
		defer release()
		c.sendAnswer(to, q, true)
	})
}

// sendAnswer answers q. It returns false, without sending, if stream is false and the answer does not fit in a
// packet.
func (c *Catalog) sendAnswer(to *roster.Record, q wirefmt.ServiceQuery, stream bool) bool {
	c.Roster.RLock()
	own := c.Publisher.FurtherServicesLocked()
	c.Roster.RUnlock()
	answer, err := own.Answer(q)
	var seal []byte
	if err == nil && c.IsSecured {
		seal, err = c.Publisher.Seal(wire.PurposeServices, answer) // the signature covers the token, which prevents replays
		seal = wire.Sized(seal)
	}
	msg := wire.UserMsg(wire.MsgAnswer, seal, answer)
	switch {
	case err != nil:
		// The answer could not be encoded or signed, which is counted below.
	case stream:
		// Allow half of the peer's timeout for connecting. The other half is for sending, and is scaled by the
		// answer's size.
		half := 2 * c.answerTime(to)
		ctx, cancel := context.WithTimeout(c.Ctx, half+half*time.Duration(len(msg))/wirefmt.MaxServiceSet)
		defer cancel()
		err = c.Sender.SendStream(ctx, to, msg)
	case len(msg) > c.MaxPacket:
		return false
	default:
		err = c.Sender.SendPacket(to, msg)
	}
	if err != nil {
		c.Counts.Unsent.Add(1)
		c.Log.Debug("services not sent; the peer will repeat its query", "err", err)
	} else {
		c.Counts.Served.Add(1)
		c.Counts.ServedBytes.Add(uint64(len(msg)))
	}
	return true
}
