package pubsub

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

// Until its first fetch from a peer, a publisher cannot tell which messages that peer wants. Publish waits only
// briefly for the fetch. After that the publisher holds all messages for the peer, and sorts them when the interest arrives.

const (
	// holdTime is how long messages are held for a peer that is listed as alive and does not answer. It does not apply
	// if the topic directory has matched the peer's declared patterns, because then the messages wait like those in a queue.
	holdTime = 30 * time.Second

	// heldOverhead is the memory of a heldMessage beside its head and body.
	heldOverhead = 256
)

// heldMessages is what was published while the interest of a peer was unknown. It holds up to Config.QueueBytes,
// while the peer has not failed and holdTime allows. Beyond that it only counts.
type heldMessages struct {
	messages []*heldMessage // oldest first
	since    time.Time      // of the oldest
	memory   budget.Account
	missed   map[string]*missedMessages // by topic, or "" beyond maxGapTopics; they follow messages
}

// heldMessage is shared by the peers that it is held for.
type heldMessage struct {
	number uint64
	head   codec.TopicHead
	body   []byte
	kept   *keptMessage // nil without Keep
	route  *route       // at the time of its Publish
	groups []string     // that have got it, or have counted it as missed

	// isCounted is set once Stats.Dropped covers the message, or will if a known subscriber misses it. The subscribers
	// that the topic directory has not named then add nothing, since they may be the same or may not exist.
	isCounted bool
}

// missedMessages counts the messages of one topic that were not held.
type missedMessages struct {
	count    int
	atGroups map[string]int // how many of them each group has got, or has counted as missed
}

func (m *heldMessage) cost() int { return heldOverhead + m.head.Size() + len(m.body) }

// holds reports whether a message up to that number is held.
func (h *heldMessages) holds(number uint64) bool {
	return len(h.messages) > 0 && h.messages[0].number <= number
}

// after returns the messages with a higher number.
func (h *heldMessages) after(number uint64) []*heldMessage {
	i, _ := slices.BinarySearchFunc(h.messages, number+1, func(m *heldMessage, number uint64) int { return cmp.Compare(m.number, number) })
	return h.messages[i:]
}

func (h *heldMessages) isExpired() bool {
	return len(h.messages) > 0 && time.Since(h.since) >= holdTime
}

// add reports whether it could hold m, and otherwise counts m as missed. Missed messages are reported after the held
// ones, so none is held once one was missed.
func (h *heldMessages) add(m *heldMessage) bool {
	if h.missed != nil || !h.memory.Take(m.cost()) {
		h.miss(m.head.Topic, m.groups)
		return false
	}
	if len(h.messages) == 0 {
		h.since = time.Now()
	}
	h.messages = append(h.messages, m)
	return true
}

// miss counts a message, which those groups have not missed.
func (h *heldMessages) miss(topic string, groups []string) {
	if h.missed == nil {
		h.missed = make(map[string]*missedMessages)
	}
	if h.missed[topic] == nil && len(h.missed) >= maxGapTopics {
		topic = ""
	}
	missed := h.missed[topic]
	if missed == nil {
		missed = &missedMessages{atGroups: make(map[string]int)}
		h.missed[topic] = missed
	}
	missed.count++
	for _, name := range groups {
		missed.atGroups[name]++
	}
}

// noteReported records that a group has been told of some missed messages.
func (h *heldMessages) noteReported(topic, group string, count int) {
	if missed := h.missed[topic]; missed != nil {
		missed.atGroups[group] = min(missed.atGroups[group]+count, missed.count)
	}
}

// take removes and returns the messages.
func (h *heldMessages) take() []*heldMessage {
	messages := h.messages
	h.messages = nil
	h.memory.Release(h.memory.Held())
	return messages
}

// holdForLocked holds m until the patterns of p are known.
func (x *publisher) holdForLocked(p *peer, m *heldMessage) {
	m.isCounted = m.isCounted || p.maySubscribe()
	if !p.held.add(m) && p.maySubscribe() {
		x.stats.Dropped++
	}
}

// dropHeldLocked keeps only the counts of the messages that are held for p.
func (x *publisher) dropHeldLocked(p *peer) {
	for _, m := range p.held.take() {
		p.held.miss(m.head.Topic, m.groups)
		if p.maySubscribe() {
			x.stats.Dropped++
		}
	}
}

// dropUnconfirmedLocked keeps only the counts of the messages that are held for the topic directory's answer.
func (x *publisher) dropUnconfirmedLocked() {
	held := &x.declared.held
	for _, m := range held.take() {
		held.miss(m.head.Topic, m.groups)
		if !m.isCounted {
			x.stats.Dropped++
		}
	}
}

// maySubscribe reports whether a peer has shown a sign of subscriptions.
func (p *peer) maySubscribe() bool { return p.offers || p.reported || len(p.selectors) > 0 }

// holdLocked holds a message for the lacking peers whose patterns are unknown, and for the subscribers that the topic
// directory has not named yet.
func (x *publisher) holdLocked(to *plan, h *codec.TopicHead, body []byte, kept *keptMessage) {
	m := &heldMessage{number: x.nextNumberLocked(), head: *h, kept: kept, route: to.route, groups: to.groupNames}
	m.isCounted = len(to.down)+len(to.downGroups) > 0
	isCopied := false
	copyBodyFor := func(held *heldMessages) {
		// An Acked message is only ever reported as missed, and needs no body.
		if !isCopied && h.Ack == 0 && held.missed == nil {
			m.body = bytes.Clone(body)
			isCopied = true
		}
	}
	for p := range x.lacking {
		// For any other peer, the route follows its last known interest.
		if (p.have == 0 && !p.noTopics || p.maybeStale) && !m.wasRoutedTo(p) {
			x.inheritHeldLocked(p)
			copyBodyFor(&p.held)
			x.holdForLocked(p, m)
		}
	}
	if to.isUnconfirmed {
		copyBodyFor(&x.declared.held)
		if !x.declared.held.add(m) && !m.isCounted {
			x.stats.Dropped++
		}
	}
}

func (m *heldMessage) wasRoutedTo(p *peer) bool {
	return slices.Contains(m.route.peers, p) || slices.Contains(m.route.down, p)
}

// inheritHeldLocked holds for p what is held for the directory's answer, because p may be one of the missing subscribers.
func (x *publisher) inheritHeldLocked(p *peer) {
	if p.instance == x.self() {
		return
	}
	for _, m := range x.declared.held.after(p.heldThrough) {
		if !m.wasRoutedTo(p) {
			x.holdForLocked(p, m)
		}
	}
	p.heldThrough = x.number
	for topic, missed := range x.declared.held.missed {
		if topic == "" && p.have != 0 || p.subscribesTo(topic, 0) {
			continue // it was routed those messages, or has had this count
		}
		if own := p.held.missed[topic]; own == nil || own.count < missed.count {
			if p.held.missed == nil {
				p.held.missed = make(map[string]*missedMessages)
			}
			p.held.missed[topic] = &missedMessages{count: missed.count, atGroups: maps.Clone(missed.atGroups)}
		}
	}
}

// expireHeldLocked gives up the messages that have waited too long for the interest of p.
func (x *publisher) expireHeldLocked(p *peer) {
	if p.isDeclared || !p.held.isExpired() {
		return
	}
	if p.maySubscribe() {
		x.noteGivenUpLocked(p.name, len(p.held.messages))
	}
	x.dropHeldLocked(p)
}

// releaseHeldLocked queues what p has turned out to subscribe to: the held messages, and then the counts of the missed ones.
func (x *publisher) releaseHeldLocked(p *peer) {
	messages, missed := p.held.take(), p.held.missed
	p.held.missed = nil
	if len(messages)+len(missed) == 0 {
		return
	}
	x.routesChangedLocked()
	for _, m := range messages {
		route := x.routeLocked(m.head.Topic)
		if slices.Contains(route.peers, p) {
			x.releaseToNodeLocked(p, m)
		}
		for _, g := range route.groups {
			// A group gets one copy, which another of its members may have had already.
			if slices.Contains(g.members, p) && !slices.Contains(m.groups, g.name) {
				x.releaseToGroupLocked(g, m)
			}
		}
	}
	for topic, m := range missed {
		x.reportMissedLocked(p, topic, m)
	}
	x.queueGapsLocked(p)
	x.updateGroupsLocked() // which queues their notices
	if len(messages) > 0 { // their batches and jobs have new numbers
		x.extendFlushesLocked(messages[0].number)
	}
}

func (x *publisher) releaseToNodeLocked(p *peer, m *heldMessage) {
	switch {
	case m.head.Ack != 0: // its Publish has failed, and may have been repeated
		p.noteGap(m.head.Topic, 1)
		x.stats.Dropped++
	case m.kept != nil && len(m.kept.body) > 0 && !p.extended: // without stamps it would not recognize the replay as a copy
	default:
		_, _ = x.queueLocked(p, &m.head, m.body, m.kept, false) // a failure is a gap
	}
}

func (x *publisher) releaseToGroupLocked(g *groupRoute, m *heldMessage) {
	m.groups = append(slices.Clip(m.groups), g.name)
	if m.head.Ack != 0 {
		// Its Publish has failed, and may have been repeated.
		x.groupQueueLocked(g.name).recordDrop(m.head.Topic)
		x.stats.Dropped++
		return
	}
	_ = x.queueJobLocked(g, newJob(&m.head, m.body), false) // a failure is a gap
}

// reportMissedLocked turns the count of a topic into gaps for p and for its groups.
func (x *publisher) reportMissedLocked(p *peer, topic string, m *missedMessages) {
	if topic == "" {
		// These messages were of too many topics to count apart, so no pattern can be compared.
		p.noteGap(topic, m.count)
		return
	}
	if p.subscribesTo(topic, 0) {
		p.noteGap(topic, m.count)
	}
	for _, g := range x.routeLocked(topic).groups {
		count := m.count - m.atGroups[g.name]
		if count <= 0 || !slices.Contains(g.members, p) {
			continue
		}
		q := x.groupQueueLocked(g.name)
		q.unreported += count
		q.unreportedTopic = topic
		for _, other := range x.peers { // another member may be silent too, and the group is told once
			other.held.noteReported(topic, g.name, count)
		}
		x.declared.held.noteReported(topic, g.name, count)
	}
}
