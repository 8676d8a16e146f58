package cluster

import (
	"bytes"
	"sync"
	"time"
)

// settleExchanges is for how many intervals of state exchanges the member list counts as changing after its last news.
const settleExchanges = 3

// agreement decides whether memberlist's routine state exchanges take place. Each costs a TLS handshake, so they are
// left out while the acks of probes show that they would bring nothing. They go on in these cases:
//   - A digest differs: that of the member list, or that of the consumer's recent messages.
//   - An ack is missing, as where UDP is blocked, so nothing is known.
//   - The list of this node or of a peer has just changed. No digest covers suspicions, refutations and goodbyes.
//   - A peer is of an earlier release, whose ack does not cover the recent messages.
//   - A peer has rejected this node's certificate. Only a handshake shows the end of that.
type agreement struct {
	node *Node

	mu       sync.Mutex
	changed  time.Time // when the member list last changed, or differed from a peer's
	evidence evidence  // since the last routine exchange was due
}

// evidence is what some probes have shown together.
type evidence uint8

const (
	noAcks evidence = iota
	allAgree
	inDoubt
)

// noteChange follows news about a member. Any lock may be held.
func (a *agreement) noteChange() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.changed = time.Now()
}

// isSettled reports whether the member list has been at rest for a while.
func (a *agreement) isSettled() bool {
	t := a.node.timing
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.changed) > settleExchanges*t.exchangeInterval()
}

// noteAck compares a peer's ack with the one that this node would send.
func (a *agreement) noteAck(payload []byte) {
	if isSettledAck(payload) && bytes.Equal(payload[:settledSize], a.node.joiner.ackPayload()) {
		a.note(allAgree)
	} else {
		a.note(inDoubt)
	}
}

// noteDoubt follows a probe without an ack.
func (a *agreement) noteDoubt() { a.note(inDoubt) }

func (a *agreement) note(e evidence) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.evidence = max(a.evidence, e)
}

// needsExchange is called once for each routine exchange that is due.
func (a *agreement) needsExchange() bool {
	a.mu.Lock()
	shown := a.evidence
	a.evidence = noAcks
	a.mu.Unlock()
	return shown != allAgree || !a.isSettled() || a.node.verifier.refusal().Node != ""
}
