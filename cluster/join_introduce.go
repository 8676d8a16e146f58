package cluster

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// After a join, only the seeds list the new node, and gossip needs a few intervals to reach the other members. Their
// broadcasts would omit the node in the meantime. The node therefore introduces itself by sending each member its alive
// message together with a ping. It retransmits until the member's ack carries the same member list digest as its own.
//
// Unlike the ack alone, a matching digest proves that the member has applied the message. It also proves that this node
// knows every node that the member knows, so two nodes that join through different seeds wait for each other.

// maxIntroductionTime limits how long an unresponsive member delays a join.
const maxIntroductionTime = 900 * time.Millisecond

// finishJoin introduces the node to the members after a successful join, and fetches their services. A timeout is not
// an error, because gossip will reach the remaining members.
func (n *Node) finishJoin(ctx context.Context, err *error) {
	if *err != nil || n.settings.Observer || n.roster.IsLeaf() || len(n.membersToMeet()) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, min(n.spreadTime(), maxIntroductionTime))
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)()
	select {
	case n.meeting <- struct{}{}:
		n.introduce(ctx)
		<-n.meeting
	case <-ctx.Done():
	}
	n.prefetchAfterJoin(ctx)
	if n.stopping() {
		*err = n.closedError("join")
	}
}

func (n *Node) membersToMeet() []*roster.Record {
	if n.roster.Gossiping() > part.LargeCluster+1 {
		return nil
	}
	return slices.DeleteFunc(n.liveMembers(), func(r *roster.Record) bool { return r.Observer || r.Name == n.name })
}

func (n *Node) introduce(ctx context.Context) {
	receipts := n.receiptsUnlessStopping()
	if receipts == nil {
		return
	}
	interval := n.clock.Gossip
	timeout, backoff := interval/4, await.Backoff{Min: time.Millisecond, Max: interval}
	fetched := time.Now()
	digests := make(map[uint64]bool) // an ack may match any member list that this node has had during this call
	pending := func() []*roster.Record {
		n.roster.RLock()
		digests[n.table.Digest] = true
		n.roster.RUnlock()
		return slices.DeleteFunc(n.membersToMeet(), func(r *roster.Record) bool {
			ack, _ := receipts.Ack(r.Key)
			return len(ack) >= digestSize && digests[binary.BigEndian.Uint64(ack[1:])]
		})
	}
	var alive []byte
	for members, isRetry := pending(), false; len(members) > 0; members, isRetry = pending(), true {
		size := n.roster.Gossiping()
		if alive == nil || !n.isOwnAlive(alive) {
			alive = n.findOwnAlive()
		}
		for _, r := range members {
			if _, answered := receipts.Ack(r.Key); answered && time.Since(fetched) > interval/2 {
				// Fetch missing certificates. A record with a short seal, which omits the certificate, cannot be
				// verified on its own. Two new nodes would otherwise keep rejecting each other's records.
				if addr := n.dialer.Addr(r); n.verifier.fetchCertificates(ctx, addr, fetched) {
					n.requestExchange(addr)
				}
				fetched = time.Now()
			}
			if isRetry {
				n.publisher.SendCertificate(r) // the first copy, sent when r was listed, may have been lost
			}
			receipts.Send(r.Key, r.Addr, nil, alive, n.settings.packetSize())
		}
		n.awaitAcks(ctx, receipts, members, timeout)
		timeout = min(2*timeout, interval)
		for isGrowing := true; isGrowing; {
			if len(pending()) == 0 || !backoff.Sleep(ctx) {
				return
			}
			// Delay retransmissions while other nodes keep joining. An ack counts only if the peer's member list
			// matches this node's, which is unlikely until the joins stop, and the traffic would slow a mass start.
			isGrowing, size = n.roster.Gossiping() > size, n.roster.Gossiping()
		}
	}
}

// receiptsUnlessStopping starts collecting acks in a new Receipts. It returns nil if the node is stopping, because the
// Receipts would intercept the acks for the node's goodbye.
func (n *Node) receiptsUnlessStopping() *mlnet.Receipts {
	n.roster.RLock()
	defer n.roster.RUnlock()
	if n.stopping() {
		return nil
	}
	return n.transport.NewReceipts(n.key)
}

// findOwnAlive returns memberlist's alive message with this node's latest record, or nil if the record has just changed
// again. Only memberlist knows the incarnation number, so the message has to come from its queue.
func (n *Node) findOwnAlive() []byte {
	n.publisher.Flush()
	if alive := n.searchQueue(); alive != nil {
		return alive
	}
	n.publisher.GossipAgain() // requeue the message, which has used up its transmissions
	return n.searchQueue()
}

// searchQueue searches memberlist's queue for this node's alive message, which may be behind those of newly
// discovered members. Each read of the queue counts as a transmission, so the search stops when messages start to
// repeat.
func (n *Node) searchQueue() []byte {
	seen := make(map[string]bool)
	for count := -1; count < len(seen) && len(seen) <= 2*part.LargeCluster; {
		count = len(seen)
		for _, m := range n.transport.TakeBroadcasts(n.ml) {
			if n.isOwnAlive(m) {
				return m
			}
			seen[string(m)] = true
		}
	}
	return nil
}
