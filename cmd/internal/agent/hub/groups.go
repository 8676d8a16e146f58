package hub

import (
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

type Membership interface {
	Enter(group string) error
	Exit(group string) error
}

// A pool tells the mailbox how many group messages a set of answering listeners can take. A listener can be in several
// pools, and also gets messages addressed to the node. The size of a pool is therefore the total slots of its
// listeners, minus the slots that other messages occupy.
type pool struct {
	listeners []*listener
	slots     *unicast.Slots
	jobs      int // number of deliveries that hold a slot in this pool
}

func (p *pool) resize() {
	size := p.jobs
	// Listeners that are reserved for an isolated job add no free slots. If all are reserved, their slots do count, so
	// that other messages still arrive; the inbox then holds back stored jobs.
	hasUnreserved := slices.ContainsFunc(p.listeners, (*listener).isUnreserved)
	for _, l := range p.listeners {
		switch {
		case l.isUnreserved() || !hasUnreserved:
			size += max(l.capacity()-l.load(), 0)
		case l.process.reservedBy == l && l.process.isDraining:
			size++ // the isolated job already holds a slot, but is not counted in p.jobs yet
		}
	}
	p.slots.Resize(size)
}

func (h *Hub) Slots(group, topic string) *unicast.Slots {
	h.mu.Lock()
	defer h.mu.Unlock()
	if p := h.poolForLocked(group, topic); p != nil {
		return p.slots
	}
	return nil
}

func (h *Hub) poolForLocked(group, topic string) *pool {
	set := make([]*listener, 0, 8) // usually stays on the stack
	for _, l := range h.audienceOfLocked(group, topic).listeners {
		if l.role == answers && l.presence == serving {
			set = append(set, l)
		}
	}
	if len(set) == 0 {
		return nil
	}
	for _, p := range set[0].pools {
		if slices.Equal(p.listeners, set) {
			return p
		}
	}
	p := &pool{listeners: slices.Clone(set), slots: unicast.NewSlots(0)}
	p.resize()
	for _, l := range set {
		l.pools = append(l.pools, p)
	}
	return p
}

func (h *Hub) takePoolSlotLocked(d *delivery) {
	if d.msg.Group == "" {
		return
	}
	d.pool = h.poolForLocked(d.msg.Group, d.msg.Topic)
	if d.pool != nil {
		d.pool.jobs++
	}
}

func (d *delivery) leavePool() {
	if d.pool != nil {
		d.pool.jobs--
		d.pool = nil
	}
}

func (l *listener) resizePools() {
	for _, p := range l.pools {
		p.resize()
	}
}

// discardPools drops the pools that include l, which no longer serves. poolForLocked creates new pools for the
// remaining listeners.
func (l *listener) discardPools() {
	for _, p := range slices.Clone(l.pools) {
		for _, member := range p.listeners {
			member.pools = slices.DeleteFunc(member.pools, func(other *pool) bool { return other == p })
		}
	}
}

func (h *Hub) GroupLoad(group string) (slots, running int, lines []*unicast.Slots) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for l := range h.index.all() {
		if l.role != answers || l.presence != serving || !h.reaches(group, l.opts.Groups) {
			continue
		}
		slots += l.command.Parallel
		running += l.load()
		for _, p := range l.pools {
			if !slices.Contains(lines, p.slots) {
				lines = append(lines, p.slots)
			}
		}
	}
	return slots, running, lines
}

// enterLocked joins all the groups, or none.
func (h *Hub) enterLocked(groups []string) error {
	for i, group := range groups {
		err := valid.Group(group)
		if err == nil {
			err = h.member.Enter(group)
		}
		if err != nil {
			h.exitUnservedLocked(groups[:i])
			return enterFault(group, err)
		}
	}
	return nil
}

// Hold keeps the node in groups without a listener, until exit is called. exit must be called only once.
func (h *Hub) Hold(groups []string) (exit func(), _ error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.enterLocked(groups); err != nil {
		return nil, err
	}
	h.held = append(h.held, groups...)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, group := range groups {
			i := slices.Index(h.held, group)
			h.held = slices.Delete(h.held, i, i+1)
		}
		h.exitUnservedLocked(groups)
	}, nil
}

// exitUnservedLocked leaves each of the groups that is no longer needed. An agent that is shutting down keeps its
// groups, so that a group broadcast reports the agent as missing.
func (h *Hub) exitUnservedLocked(groups []string) {
	for _, group := range groups {
		if h.state == running && !h.isNodeWide(group) && !h.isServedLocked(group) && !slices.Contains(h.held, group) {
			_ = h.member.Exit(group) // fails only if the node has shut down
		}
	}
}

// isServedLocked reports whether some listener keeps the node in group. A listener that has reached its message limit
// still counts until it detaches, because it may return a message unhandled and accept another.
func (h *Hub) isServedLocked(group string) bool {
	for l := range h.index.all() {
		if (l.presence == serving || l.presence == spent && l.drain == nil) && slices.Contains(l.opts.Groups, group) {
			return true
		}
	}
	return false
}

func enterFault(group string, err error) *api.Fault {
	code, next := api.CodeUsage, ""
	switch {
	case errors.Is(err, cluster.ErrClosed):
		return api.Stopping("", err)
	case errors.Is(err, cluster.ErrMayNotEnter):
		code, err = api.CodeRefused, cluster.ErrMayNotEnter
	case errors.As(err, new(*codec.LimitError)):
		code, next = api.CodeTooLarge, "; enter fewer groups"
	}
	f := api.NewFault(code, "", fmt.Sprintf("entering %s failed: %v%s", display.Word(group), err, next), err)
	f.Denied = errors.Is(err, cluster.ErrMayNotEnter)
	return f
}
