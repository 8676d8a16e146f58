package history

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// This file has the validators for the promises about timing and recovery from faults.

// pair is the traffic from one node to another.
type pair struct{ from, to string }

func (h *History) trafficLocked() map[pair][]sent {
	all := make(map[pair][]sent)
	for _, f := range h.ordered {
		p := pair{f.cfg.From, f.cfg.To}
		for i := range f.open {
			all[p] = append(all[p], sent{f, f.settled + uint64(i) + 1})
		}
	}
	return all
}

// sent identifies a message.
type sent struct {
	f   *flow
	seq uint64
}

// slicesOfTime is the number of equal parts of a time bound. A missed bound is a violation only if a call was in
// flight in each part.
const slicesOfTime = 5

// hasDemand reports whether calls were in flight throughout the interval. Messages that reached a handler before the
// interval do not count, even if their calls were still waiting.
func hasDemand(all []sent, from, to int64) bool {
	for k := range int64(slicesOfTime) {
		begin, end := from+k*(to-from)/slicesOfTime, from+(k+1)*(to-from)/slicesOfTime
		if !slices.ContainsFunc(all, func(s sent) bool {
			for run := range s.f.runs(s.seq) {
				if run.begun < from {
					return false
				}
			}
			m := s.f.at(s.seq)
			return m.begun < end && (m.returned == 0 && !s.f.killed || m.returned > begin)
		}) {
			return false
		}
	}
	return true
}

// firstHandled returns the first time, at or after since, at which one of the messages was handled, or 0. If by is
// not negative, only that instance counts.
func firstHandled(all []sent, since int64, by int32) (first int64) {
	for _, s := range all {
		for run := range s.f.runs(s.seq) {
			if run.begun >= since && (by < 0 || run.by == by) && (first == 0 || run.begun < first) {
				first = run.begun
			}
		}
	}
	return first
}

// disturbedLocked reports whether, during the interval, the pair was partitioned or one of its nodes started or
// stopped. A stop exactly at the end counts, because in simulated time it can end a call at the same instant.
func (h *History) disturbedLocked(p pair, from, to int64) bool {
	for _, c := range h.partitions {
		same := pair{c.from, c.to} == p || pair{c.to, c.from} == p
		if same && c.begun < to && (c.ended == 0 || c.ended > from) {
			return true
		}
	}
	for _, i := range h.instances {
		if (i.node == p.from || i.node == p.to) && (i.up > from && i.up < to || i.down > from && i.down <= to) {
			return true
		}
	}
	return false
}

// wasUpLocked reports whether one instance of the node ran for the whole interval without starting a shutdown.
func (h *History) wasUpLocked(node string, from, to int64) bool {
	return slices.ContainsFunc(h.instances, func(i *instance) bool {
		return i.node == node && i.up <= from && (i.down == 0 || i.down > to) &&
			!slices.ContainsFunc(i.ends, func(e shutdown) bool { return e.begun <= to })
	})
}

// seesLocked returns the first time, at or after since, at which node lists other as alive, or false if it never
// does. A node without recorded views is assumed to see all nodes.
func (h *History) seesLocked(node, other string, since int64) (int64, bool) {
	var views []view
	for _, i := range h.instances {
		if i.node == node && (i.down == 0 || i.down > since) {
			views = append(views, i.views...)
		}
	}
	if len(views) == 0 {
		return since, true
	}
	seen := true // before the first view
	for _, v := range views {
		if v.at > since && seen {
			break
		}
		seen = slices.Contains(v.names, other)
		if seen && v.at > since {
			return v.at, true
		}
	}
	return since, seen
}

// flowsAfterPartitions checks P6. A long partition also affects membership, which has a separate bound, so the time
// counts from when the sender lists the receiver as alive. A partition during which the receiver restarted is exempt,
// because the sender must first learn of the new instance. A lack of traffic is a violation only if calls were in
// flight the whole time.
func flowsAfterPartitions(h *History, r *Row) {
	if len(h.partitions) == 0 {
		return
	}
	traffic := h.trafficLocked()
	for _, c := range h.partitions {
		if c.ended == 0 {
			continue
		}
		p := pair{c.from, c.to}
		since, ok := h.seesLocked(c.from, c.to, c.ended)
		until := since + int64(h.bounds.Heal)
		first := firstHandled(traffic[p], c.ended, -1)
		if first != 0 && first <= until {
			r.took(max(0, first-since))
		} else if ok && hasDemand(traffic[p], since, until) && h.wasUpLocked(c.to, c.begun, until) && !h.disturbedLocked(p, c.ended+1, until) {
			r.Checked++
			r.wrong("from %s to %s: partitioned at %s, healed at %s, listed as alive at %s, and %s; in flight: %s", c.from, c.to,
				h.whenLocked(c.begun), h.whenLocked(c.ended), h.whenLocked(since), h.flowedAtLocked(first, since),
				h.describeInFlightLocked(traffic[p], since, until))
		}
	}
}

// describeInFlightLocked describes a few messages whose calls were in flight during the interval.
func (h *History) describeInFlightLocked(all []sent, from, to int64) string {
	const most = 8
	var stories []string
	for _, s := range all {
		m := s.f.at(s.seq)
		if len(stories) < most && m.begun < to && (m.returned == 0 && !s.f.killed || m.returned > from) {
			stories = append(stories, h.describeLocked(s.f, s.seq))
		}
	}
	return strings.Join(stories, "; ")
}

func (h *History) flowedAtLocked(first, since int64) string {
	if first == 0 {
		return "nothing was handled afterwards"
	}
	return "nothing was handled until " + h.whenLocked(first) + ", which is " + time.Duration(first-since).Round(time.Millisecond).String() + " later"
}

// reachedAfterRestarts checks P10: a node that keeps sending to a restarted node reaches the new instance in time,
// and afterwards never reaches the old one.
func reachedAfterRestarts(h *History, r *Row) {
	var traffic map[pair][]sent
	for i, next := range h.instances {
		if next.up == 0 || !slices.ContainsFunc(h.instances, func(o *instance) bool { return o.node == next.node && o.up != 0 && o.up < next.up }) {
			continue
		}
		if traffic == nil {
			traffic = h.trafficLocked()
		}
		for p, all := range traffic {
			until := next.up + int64(h.bounds.Restart)
			if p.to != next.node || p.from == next.node {
				continue
			}
			first := firstHandled(all, next.up, int32(i))
			if first != 0 && first <= until {
				r.took(first - next.up)
			} else if !h.disturbedLocked(p, next.up, until) && hasDemand(all, next.up, until) {
				r.Checked++
				r.wrong("from %s to %v, which started at %s: %s", p.from, next, h.whenLocked(next.up), h.flowedAtLocked(first, next.up))
			}
			if first == 0 {
				continue
			}
			for _, s := range all {
				for run := range s.f.runs(s.seq) {
					if by := h.instances[run.by]; by.node == p.to && by.up < next.up && s.f.at(s.seq).begun > first {
						r.wrong("%s went to %v, although %s had already reached %v at %s", h.describeLocked(s.f, s.seq), by, p.from, next, h.whenLocked(first))
					}
				}
			}
		}
	}
}

// checkDrained checks P13.
func checkDrained(h *History, r *Row) {
	for index, i := range h.instances {
		for _, end := range i.ends {
			if end.text != "" {
				continue
			}
			r.Checked++
			for _, f := range h.ordered {
				if f.cfg.To == i.node {
					h.acknowledgedLocked(r, f, int32(index), end)
				}
				if f.cfg.From == i.node {
					h.sentOutLocked(r, f, i, end)
				}
			}
		}
	}
}

// acknowledgedLocked checks that an instance finished and acknowledged the messages that it received before it shut
// down.
func (h *History) acknowledgedLocked(r *Row, f *flow, by int32, end shutdown) {
	i := h.instances[by]
	for k := range f.open {
		m, seq := &f.open[k], f.settled+uint64(k)+1
		if m.first.by != by && len(f.more) == 0 {
			continue // the common case
		}
		for run := range f.runs(seq) {
			if run.by != by {
				continue
			}
			if run.begun > end.done+h.skew || run.done == 0 || run.done > end.done+h.skew {
				r.wrong("%v shut down gracefully at %s without finishing %s", i, h.whenLocked(end.done), h.describeLocked(f, seq))
			} else if m.state == Unknown && !m.over && f.cfg.Kind != Push && run.done > end.begun && !h.disturbedLocked(pair{f.cfg.From, f.cfg.To}, run.begun, m.returned) {
				r.wrong("%v shut down gracefully from %s to %s, but the sender got no outcome for %s", i, h.whenLocked(end.begun), h.whenLocked(end.done), h.describeLocked(f, seq))
			}
		}
	}
}

// sentOutLocked checks that the messages that an instance sent had finished when it shut down.
func (h *History) sentOutLocked(r *Row, f *flow, i *instance, end shutdown) {
	if f.process != i.process {
		return // sent by another instance of the node
	}
	for k := range f.open {
		m, seq := &f.open[k], f.settled+uint64(k)+1
		if m.begun < i.up || m.begun > end.done {
			continue
		}
		if m.returned == 0 || m.returned > end.done+h.skew {
			r.wrong("%v shut down gracefully at %s without finishing %s", i, h.whenLocked(end.done), h.describeLocked(f, seq))
		}
		if f.cfg.Kind == Push && m.state == Accepted && m.first.begun == 0 &&
			h.wasUpLocked(f.cfg.To, m.begun, m.begun) && !h.closedLocked(f.cfg.To, m.begun) && !h.disturbedLocked(pair{f.cfg.From, f.cfg.To}, m.begun, end.done) {
			r.wrong("%v shut down gracefully at %s, but lost %s", i, h.whenLocked(end.done), h.describeLocked(f, seq))
		}
	}
}

// closedLocked reports whether an instance of the node shut down or died after since.
func (h *History) closedLocked(node string, since int64) bool {
	return slices.ContainsFunc(h.instances, func(i *instance) bool {
		return i.node == node && (i.down > since || slices.ContainsFunc(i.ends, func(e shutdown) bool { return e.done > since }))
	})
}

// inTime checks P12 for calls that returned. Time during which the process was suspended does not count.
func inTime(h *History, r *Row) {
	for _, c := range h.late {
		late := c.done - c.due
		for _, s := range h.suspensions {
			if end := s.ended; s.process == c.process {
				if end == 0 {
					end = h.ended
				}
				late -= max(0, min(end, c.done)-max(s.begun, c.due))
			}
		}
		if late > int64(h.bounds.Late) {
			r.wrong("%s: its call returned %v after its context was done; the limit is %v", c.story, time.Duration(late), h.bounds.Late)
		}
	}
}

// checkMembership checks P14 after each fault period and before the next, for nodes whose views are recorded.
func checkMembership(h *History, r *Row) {
	if !slices.ContainsFunc(h.instances, func(i *instance) bool { return len(i.views) > 0 }) {
		return
	}
	faults := h.faultsLocked()
	for k, f := range faults {
		until, last := int64(math.MaxInt64), k == len(faults)-1
		if !last {
			until = faults[k+1].begun
		}
		var live []string
		for _, i := range h.instances {
			if i.up != 0 && i.up <= f.ended && (i.down == 0 || i.down > f.ended) {
				live = append(live, i.node)
			}
		}
		slices.Sort(live)
		for _, i := range h.instances {
			if i.up == 0 || i.up > f.ended || i.down != 0 && i.down <= f.ended || len(i.views) == 0 {
				continue
			}
			right, end := i.agrees(live, f.ended, until)
			late := int64(h.bounds.Members)
			switch {
			case right != 0 && right <= f.ended+late:
				r.took(right - f.ended)
			case last || until > f.ended+late:
				r.Checked++
				r.wrong("after the fault from %s to %s, the live nodes are %v, but %v %s", h.whenLocked(f.begun), h.whenLocked(f.ended), live, i, h.listsLocked(right, f.ended, end))
			}
		}
	}
}

func (h *History) listsLocked(right, since int64, end view) string {
	if right == 0 {
		return fmt.Sprintf("has listed %v since %s", end.names, h.whenLocked(end.at))
	}
	return fmt.Sprintf("did not list them until %s, which is %v later", h.whenLocked(right), time.Duration(right-since).Round(time.Millisecond))
}

// agrees returns the time, no earlier than since, from which the instance listed exactly live, or 0 if its last view
// before until differs. It also returns that last view.
func (i *instance) agrees(live []string, since, until int64) (right int64, end view) {
	for _, v := range i.views {
		if v.at >= until {
			break
		}
		end = v
		if !slices.Equal(v.names, live) {
			right = 0
		} else if right == 0 {
			right = max(v.at, since)
		}
	}
	return right, end
}

// A fault is a period of disturbance.
type fault struct{ begun, ended int64 }

// faultsLocked returns the periods of partitions, suspensions, shutdowns, starts and stops, sorted and with
// overlapping ones merged. It omits a fault that never ended, and all later ones.
func (h *History) faultsLocked() (all []fault) {
	var each []fault
	for _, c := range h.partitions {
		each = append(each, fault{c.begun, c.ended})
	}
	for _, s := range h.suspensions {
		each = append(each, fault{s.begun, s.ended})
	}
	for _, i := range h.instances {
		for _, at := range []int64{i.up, i.down} {
			if at != 0 {
				each = append(each, fault{at, at})
			}
		}
		for _, end := range i.ends { // the node leaves the cluster at some point during its shutdown
			each = append(each, fault{end.begun, end.done})
		}
	}
	slices.SortFunc(each, func(a, b fault) int { return cmp.Compare(a.begun, b.begun) })
	for _, f := range each {
		if f.ended == 0 {
			return all
		}
		if n := len(all); n > 0 && f.begun <= all[n-1].ended {
			all[n-1].ended = max(all[n-1].ended, f.ended)
		} else {
			all = append(all, f)
		}
	}
	return all
}
