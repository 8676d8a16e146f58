package status

import (
	"iter"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/unicast"
)

// The traffic history covers fifteen minutes.
const (
	Step  = 15 * time.Second // the interval covered by one value of a Flow
	Steps = 60               // the number of values in a Flow
)

const (
	samplesPerStep = 3
	maxEvents      = 64
)

// Flow counts the messages of one kind, direction and outcome over time.
type Flow struct {
	Kind     string `json:"kind"`     // send, request, push or broadcast
	Received bool   `json:"received"` // whether this node received the messages rather than sent them
	Outcome  string `json:"outcome"`  // ok, not_delivered, unknown, handler_failed, no_listener, busy, rejected or lost

	// Counts holds one value per Step, oldest first. The last step is still in progress.
	Counts [Steps]uint64 `json:"counts"`
	Rate   float64       `json:"rate"` // messages per second over the last five to ten seconds
}

// Event is a membership change. Updates to an existing member are not recorded.
type Event struct {
	Time time.Time         // when the event occurred, by the local clock
	Type cluster.EventType // joined, left, failed or conflict
	Node string            // the member's name
	Addr string            // its gossip address
}

// A sample holds the totals of all flows, in the order of eachFlow.
type sample struct {
	time   time.Time
	totals []uint64
}

const (
	outcomeOK   = "ok"
	outcomeLost = "lost"
)

// eachFlow calls add with the total of every flow, always in the same order.
func (r *Reporter) eachFlow(add func(kind string, received bool, outcome string, total uint64)) {
	mail, casts := r.parts.Mail.Stats(), r.parts.Broadcast.Stats()
	addKind := func(kind string, s unicast.KindStats) {
		add(kind, false, outcomeOK, s.OK)
		add(kind, false, "not_delivered", s.NotDelivered)
		add(kind, false, "unknown", s.Unknown)
		add(kind, false, "handler_failed", s.HandlerFailed)
		add(kind, true, outcomeOK, s.Handled)
		add(kind, true, "handler_failed", s.HandlerErrors+s.HandlerPanics+s.Timeouts+s.RepliesTooLarge)
		add(kind, true, "no_listener", s.NoListener)
		add(kind, true, "busy", s.Busy)
		add(kind, true, "rejected", s.WrongNode+s.Unproven+s.Forbidden)
	}
	addKind("send", mail.Send)
	addKind("request", mail.Request)
	addKind("push", mail.Push)
	add("push", false, outcomeLost, mail.PushesLost.ConnectionLost+mail.PushesLost.NodeGone)
	add("broadcast", false, outcomeOK, casts.GossipSent+casts.ReliableSent)
	add("broadcast", false, "not_delivered", casts.GossipRefused+casts.ReliableRefused)
	add("broadcast", true, outcomeOK, increase(casts.HandlerErrors, casts.Handled))
	add("broadcast", true, "handler_failed", casts.HandlerErrors)
	add("broadcast", true, "busy", casts.Busy)
	add("broadcast", true, outcomeLost, casts.Dropped)
	add("broadcast", true, "rejected", casts.Malformed+casts.Forbidden)
}

// increase guards against a negative difference, which can happen because counters are not read atomically.
func increase(from, to uint64) uint64 { return max(from, to) - from }

func (r *Reporter) sample() sample {
	s := sample{time: time.Now()}
	r.eachFlow(func(_ string, _ bool, _ string, total uint64) { s.totals = append(s.totals, total) })
	return s
}

func (r *Reporter) recordTraffic() {
	ticker := friend.Of(r.parts.Cluster).Ticker()
	for n := 1; ; n++ {
		select {
		case <-time.After(ticker.Until(Step / samplesPerStep)):
		case <-r.ctx.Done():
			return
		}
		s := r.sample()
		r.mu.Lock()
		r.latest = [2]sample{r.latest[1], s}
		if n%samplesPerStep == 0 {
			r.steps = appendBounded(r.steps, s, Steps)
		}
		r.mu.Unlock()
		if n%samplesPerStep == 0 {
			r.recordActivity()
		}
	}
}

func appendBounded[T any](list []T, v T, limit int) []T {
	if len(list) == limit {
		list = slices.Delete(list, 0, 1)
	}
	return append(list, v)
}

// Flows returns this node's traffic over the last fifteen minutes. Flows with no messages are omitted.
func (r *Reporter) Flows() (all []Flow) {
	r.mu.Lock()
	steps, before := slices.Clone(r.steps), r.latest[0]
	r.mu.Unlock()
	seconds, i := max(time.Since(before.time).Seconds(), 1), -1
	r.eachFlow(func(kind string, received bool, outcome string, total uint64) {
		if i++; total <= steps[0].totals[i] {
			return
		}
		f := Flow{Kind: kind, Received: received, Outcome: outcome, Rate: float64(increase(before.totals[i], total)) / seconds}
		for at, s := range slices.Backward(steps) {
			f.Counts[Steps-len(steps)+at], total = increase(s.totals[i], total), s.totals[i]
		}
		all = append(all, f)
	})
	return all
}

func (r *Reporter) rates() (sum Rates) {
	for _, f := range r.Flows() {
		switch {
		case f.Outcome != outcomeOK:
			sum.Failed += f.Rate
		case f.Received:
			sum.Received += f.Rate
		default:
			sum.Sent += f.Rate
		}
	}
	return sum
}

func (r *Reporter) recentlyMissed() (broadcasts uint64) {
	for _, f := range r.Flows() {
		if f.Kind == "broadcast" && f.Outcome == outcomeLost {
			for _, count := range f.Counts[Steps-Recent/Step:] {
				broadcasts += count
			}
		}
	}
	return broadcasts
}

func (r *Reporter) recordEvents(events iter.Seq[cluster.Event]) {
	for e := range events {
		if e.Type == cluster.EventUpdated || e.Type == cluster.EventLagged {
			continue
		}
		if e.Type == cluster.EventJoined && e.Member.Leaf && e.Member.Name != r.parts.Cluster.Name() && r.isFetched(e.Member.Name) {
			continue
		}
		r.mu.Lock()
		r.events = appendBounded(r.events, Event{e.Time, e.Type, e.Member.Name, e.Member.Addr}, maxEvents)
		if e.Type == cluster.EventConflict {
			r.conflict = Conflict{Addr: e.Member.Addr, Time: e.Time}
		}
		r.mu.Unlock()
	}
}

// isFetched reports whether a leaf's join event only means that this node has started tracking it.
func (r *Reporter) isFetched(leaf string) bool {
	if !friend.Of(r.parts.Cluster).IsSelective() {
		return false
	}
	return !slices.ContainsFunc(r.Events(), func(e Event) bool { return e.Node == leaf })
}

// Events returns the 64 most recent membership events, oldest first.
func (r *Reporter) Events() []Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.events)
}
