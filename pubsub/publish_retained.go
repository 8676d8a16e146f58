package pubsub

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// Each kept message has a stamp: the time of its publication. Two things make the latest one win when several
// nodes keep a topic. A node that begins to keep a topic sends the stamp to all its peers, which drop an older
// message. And since not all nodes are peers, a subscription ignores what is older than the value that it has.

// keptMessages is what a publisher keeps.
type keptMessages struct {
	all   []*keptMessage // oldest first; with up to MaxKept releases
	count int            // of those with a body
	bytes int
	stamp uint64 // the highest that this node has made or seen
}

// keptMessage is the latest message with Keep on its topic. Without a body it is a release, which is
// remembered so that the older message of another node does not come back.
type keptMessage struct {
	head     codec.TopicHead // with its Stamp
	body     []byte
	missedBy map[*peer]bool // the peers that have missed it, and get it after their gaps
}

func (k *keptMessages) find(topic string) int {
	return slices.IndexFunc(k.all, func(m *keptMessage) bool { return m.head.Topic == topic })
}

func (k *keptMessages) remove(i int) {
	if m := k.all[i]; len(m.body) > 0 {
		k.count--
		k.bytes -= len(m.body)
	}
	k.all[i].body = nil // batches may still point to it
	k.all = slices.Delete(k.all, i, i+1)
}

// replace keeps a message in place of the one for its topic, if the quotas allow it.
// isNew is false if it merely updates a message of this node.
func (k *keptMessages) replace(h codec.TopicHead, body []byte) (m *keptMessage, isNew bool, err error) {
	i := k.find(h.Topic)
	var old []byte
	if i >= 0 {
		old = k.all[i].body
	}
	addsTopic := len(old) == 0 && len(body) > 0
	if k.bytes-len(old)+len(body) > MaxKeptBytes || addsTopic && k.count == MaxKept {
		return nil, false, fmt.Errorf("%w: a node retains at most %d topics and %d bytes; keep an empty body to release a topic",
			ErrQuota, MaxKept, MaxKeptBytes)
	}
	if i >= 0 {
		k.remove(i)
	}
	if len(body) > 0 {
		k.count++
		k.bytes += len(body)
	} else if len(k.all)-k.count == MaxKept {
		// One release too many is remembered, so the oldest goes.
		k.remove(slices.IndexFunc(k.all, func(m *keptMessage) bool { return len(m.body) == 0 }))
	}

	// A message is newer than all that this node has seen, even if its clock is behind or was set back.
	k.stamp = max(k.stamp+1, uint64(max(time.Now().UnixNano(), 0)))
	h.Kind = codec.TopicReplay
	h.Stamp = k.stamp
	m = &keptMessage{head: h, body: bytes.Clone(body)}
	k.all = append(k.all, m)
	return m, len(old) == 0 || len(body) == 0, nil
}

// forget drops what is owed to a peer that has left.
func (k *keptMessages) forget(p *peer) {
	for _, m := range k.all {
		delete(m.missedBy, p)
	}
}

// scheduleReplay notes that p has missed m. m may be nil.
func (m *keptMessage) scheduleReplay(p *peer) {
	if m == nil {
		return
	}
	if m.missedBy == nil {
		m.missedBy = make(map[*peer]bool)
	}
	m.missedBy[p] = true
	p.noteGap(m.head.Topic, 0) // the queue pays its debts with its gaps
}

// headFor returns h as the head of the copy of m for p. Subscriptions that this node does not know yet
// are left out: they get a replay.
func (m *keptMessage) headFor(p *peer, h codec.TopicHead) *codec.TopicHead {
	h.Through = p.have
	h.Stamp = 0
	if p.extended {
		h.Stamp = m.head.Stamp
	}
	return &h
}

// keepLocked keeps a message that is about to be published on route.
func (x *publisher) keepLocked(h codec.TopicHead, body []byte, route *route) (*keptMessage, error) {
	m, isNew, err := x.kept.replace(h, body)
	if err != nil {
		return nil, err
	}
	for _, p := range route.down {
		m.scheduleReplay(p)
	}
	if !isNew {
		// The peers got a stamp when this node began to keep the topic, and have dropped their older messages.
		return m, nil
	}
	for _, p := range x.peers {
		switch {
		case p.have == 0 || p.subscribesTo(h.Topic, 0): // it gets the stamp after its first fetch, or with the message
		case !x.getsAllStamps(p):
		case p.presence == alive:
			// It does not subscribe, but may keep an older message of the topic.
			x.queueStampLocked(p, m, 0)
		default:
			m.scheduleReplay(p)
		}
	}
	return m, nil
}

// getsAllStamps reports whether p is told of retained topics that it does not subscribe to. A leaf that has declared its
// patterns is not, or retaining one topic for each leaf would cost every leaf.
func (x *publisher) getsAllStamps(p *peer) bool {
	return !p.isDeclared || !x.deps.leaves.IsLeaf(p.name)
}

// supersede drops the kept message of a topic if another node has kept a later one.
func (x *publisher) supersede(topic string, stamp uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if stamp <= math.MaxInt64 { // no clock shows more, and the next stamp must not overflow
		x.kept.stamp = max(x.kept.stamp, stamp)
	}
	if i := x.kept.find(topic); i >= 0 && x.kept.all[i].head.Stamp < stamp {
		x.kept.remove(i)
	}
}

// replayKeptLocked sends the kept messages to the subscriptions of p that are newer than the revision had.
// After its first fetch, p also gets the stamps of the others.
func (x *publisher) replayKeptLocked(p *peer, had uint64) {
	for _, m := range x.kept.all {
		isWanted := p.subscribesTo(m.head.Topic, had)
		switch {
		case isWanted && len(m.body) > 0:
			if x.mayReceive(p, "", m.head.Topic) {
				h := m.head
				h.After = had
				_, _ = x.queueLocked(p, &h, m.body, m, !x.hasSpaceLocked(p, 0)) // a failure is a gap
			}
		case isWanted || had == 0 && x.getsAllStamps(p):
			// A new subscription learns of a release, or a new peer learns which of its own kept messages are outdated.
			x.queueStampLocked(p, m, had)
		}
	}
}

// replayMissedLocked sends p the kept messages that it has missed. They may exceed its queue, by MaxKeptBytes at most.
func (x *publisher) replayMissedLocked(p *peer) {
	for _, m := range x.kept.all {
		if !m.missedBy[p] {
			continue
		}
		delete(m.missedBy, p)
		switch {
		case !x.mayReceive(p, "", m.head.Topic):
			// The policy keeps the peer from this topic, so nothing is owed.
		case len(m.body) == 0 || !p.subscribesTo(m.head.Topic, 0):
			x.appendStampLocked(p, m, 0)
		case checkSize(m.body, p.maxCall) == nil:
			x.appendMessageLocked(p, m.headFor(p, m.head), m.body, m).messages++
		}
	}
}

// queueStampLocked is appendStampLocked within the policy and the room of the queue.
func (x *publisher) queueStampLocked(p *peer, m *keptMessage, after uint64) {
	switch {
	case !x.mayReceive(p, "", m.head.Topic):
		// Even a stamp would show the peer a topic that the policy keeps from it.
	case x.hasSpaceLocked(p, 0):
		x.appendStampLocked(p, m, after)
	default:
		m.scheduleReplay(p)
	}
}

// appendStampLocked sends p the stamp of m without a body. Matching subscriptions after that revision take it
// for a release, so m must be one unless p has none.
func (x *publisher) appendStampLocked(p *peer, m *keptMessage, after uint64) {
	// An earlier release cannot read stamps, and a peer that was never fetched gets them afterwards.
	if p.extended && p.have != 0 {
		h := m.head
		h.After = after
		x.appendMessageLocked(p, m.headFor(p, h), nil, m)
	}
}

// maxValues is how many topics a subscription remembers the stamp of. Beyond that it forgets any one.
const maxValues = 16 * MaxKept

// latestValues is the latest kept message of each topic that a subscription has had.
type latestValues map[string]latestValue

type latestValue struct {
	from        string
	since       uint64 // see feed
	stamp       uint64
	isTombstone bool
}

// admit reports whether the handler gets r, which has a stamp.
func (v *latestValues) admit(r *run) bool {
	if *v == nil {
		*v = make(latestValues)
	}
	last, known := (*v)[r.Topic]
	// What an instance kept has ended with it, so its successor wins even with a clock that is behind.
	// The name alone does not tell: a thin link still brings the last batches of a process that was killed.
	isSuccessor := r.from == last.from && r.since > last.since
	isOvertaken := r.Stamp < last.stamp && !isSuccessor
	if isOvertaken || r.Stamp == last.stamp && r.Kind == codec.TopicReplay {
		// The subscription has had a later value, or this is a replay of the one that it has.
		return false
	}
	if !known && len(*v) == maxValues {
		for topic := range *v {
			delete(*v, topic)
			break
		}
	}
	(*v)[r.Topic] = latestValue{from: r.from, since: r.since, stamp: r.Stamp, isTombstone: r.isEmpty()}
	// A replayed release is news only to a handler that has had a value.
	return !r.isStampOnly() || known && !last.isTombstone
}
