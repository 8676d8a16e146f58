package cluster

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// This file contains the requests and answers that only peers of earlier releases need.

// handleCheck answers the signed packet that nodes of the first release send as their liveness check.
func (l *liveness) handleCheck(payload []byte) {
	n := l.node
	q := n.verifier.parseRequest(wire.MsgCheck, payload)
	if n.identity == nil || len(q.Body) < 16 {
		n.count(&n.stats.Malformed)
		return
	}
	token := q.Body[:8]
	target := binary.BigEndian.Uint64(q.Body[8:])
	own := n.record(n.key).Raw
	if target != n.instance {
		return // addressed to an earlier instance at this address
	}
	if from := n.mergeRecord(q.Body[16:]); from != nil && n.verifier.acceptRequest(q, from) {
		if seal, err := n.publisher.newSeal(purposeAlive, token, own); err == nil {
			_ = n.sendPacket(from, wire.UserMsg(wire.MsgCheckReply, token, wire.Sized(seal), own))
		}
	}
}

// fetchRevocationsAt fetches the revocation lists of the member at addr, whose release does not support greetings.
func (j *joiner) fetchRevocationsAt(ctx context.Context, addr netip.AddrPort) {
	n := j.node
	for _, r := range n.live() {
		if slices.Contains(n.dialer.Candidates(r), addr) && wire.HasOnePort(r.Instance) {
			_, _, _ = n.revocations.shared.Ask(ctx, n.sharing.peerOf(r, revocationsState)) // on failure, the digest mismatch triggers a retry
		}
	}
}
