package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/outbox"
)

const maxWaiting = 16

// waiting returns the maxWaiting longest queues of the outboxes, plus shorter ones that are stuck, up to maxList in
// total.
func (r *Reporter) waiting() (all []Waiting) {
	var queues []outbox.Receiver
	for _, box := range r.outboxes.all() {
		queues = append(queues, box.Receivers()...)
	}
	slices.SortStableFunc(queues, func(a, b outbox.Receiver) int { return cmp.Compare(b.Messages, a.Messages) })
	isCutOff := friend.Of(r.parts.Cluster).IsCutOff()
	for i, q := range queues {
		if w := describeQueue(q, isCutOff); i < maxWaiting || w.Stuck {
			all = append(all, w)
		}
	}
	return first(maxList, all)
}

// describeQueue explains why a queue's messages are waiting. isCutOff means that this node is a leaf without a home, which
// cannot tell whether the receiver exists.
func describeQueue(q outbox.Receiver, isCutOff bool) Waiting {
	w := Waiting{Node: q.Node, Messages: q.Messages, Oldest: q.Oldest, Why: "being delivered"}
	w.Stuck = !q.Present || q.Problem != "" && q.Running == 0
	switch {
	case !q.Present && isCutOff:
		w.Why = wiretext.SenderCutOff
	case !q.Present && isGroup(q.Node):
		w.Why = wiretext.NoWorkers
	case !q.Present:
		w.Why = wiretext.ReceiverOffline
	case q.Paused:
		w.Why, w.Stuck = "its handler has deferred the first message", q.Messages > 1
	case q.Unheard:
		w.Why = "the topic has no listener"
	case w.Stuck && isGroup(q.Node):
		w.Why = "no member accepts its messages"
	case w.Stuck:
		w.Why = "the last attempt failed"
	case q.Running > 0:
		w.Why = fmt.Sprint(q.Running, " running")
	}
	return w
}

func isGroup(receiver string) bool { return strings.HasPrefix(receiver, "@") }
