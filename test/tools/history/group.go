package history

import (
	"slices"
	"strings"
)

// A membership is a period in which an instance was in a group.
type membership struct {
	group        string
	begun, ended int64 // ended is 0 while it lasts
}

// Enter records that the instance is about to enter group, such as "@workers".
func (n *Node) Enter(group string) {
	n.r.record(Event{What: evEnter, Node: n.name, Instance: n.instance, To: group})
}

// Exit records that the instance has left group, and will start no more of its messages.
func (n *Node) Exit(group string) {
	n.r.record(Event{What: evExit, Node: n.name, Instance: n.instance, To: group})
}

func (i *instance) changeGroups(e *Event) {
	if e.What == evEnter {
		i.groups = append(i.groups, membership{group: e.To, begun: e.At})
		return
	}
	for k := range i.groups {
		if m := &i.groups[k]; m.group == e.To && m.ended == 0 {
			m.ended = e.At
		}
	}
}

// inGroup reports whether i was a member of group for the whole interval.
func (i *instance) inGroup(group string, from, to int64) bool {
	return slices.ContainsFunc(i.groups, func(m membership) bool {
		return m.group == group && m.begun <= from && (m.ended == 0 || m.ended >= to)
	})
}

func (f *flow) toGroup() bool { return strings.HasPrefix(f.cfg.To, "@") }

// onceInGroup extends P3 to a whole group: one member handles each message, or at most two if it may repeat.
func onceInGroup(h *History, r *Row, f *flow) {
	if !f.toGroup() || f.cfg.Kind == Outbox {
		return
	}
	for i := range f.open {
		seq := f.settled + uint64(i) + 1
		by := make(map[int32]bool)
		for run := range f.runs(seq) {
			by[run.by] = true
		}
		if len(by) > 2 || len(by) > 1 && !f.cfg.Repeats {
			r.wrong("%s was handled by %d members", h.describeLocked(f, seq), len(by))
		}
	}
}

// failsOver extends P5: a call to a group must not fail with NOT DELIVERED while a member is alive. A run must give
// its calls time to wait for a slot.
func failsOver(h *History, r *Row, f *flow) {
	if !f.toGroup() {
		return
	}
	for i := range f.open {
		m := &f.open[i]
		if r.Checked++; m.state != Refused {
			continue
		}
		for _, by := range h.instances {
			if by.inGroup(f.cfg.To, m.begun, m.returned) && (by.down == 0 || by.down > m.returned) &&
				!h.disturbedLocked(pair{f.cfg.From, by.node}, m.begun, m.returned) {
				r.wrong("%s, although %v was a member", h.describeLocked(f, f.settled+uint64(i)+1), by)
				break
			}
		}
	}
}
