package hub

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// Membership enters and exits groups; *cluster.Node is one.
type Membership interface {
	Enter(group string) error
	Exit(group string) error
}

var errNoSlot = fmt.Errorf("%w: all slots of the topic's listeners are in use", unicast.ErrBusy)

// pool is the capacity of one set of answering listeners, as the mailbox offers it to the senders
// of groups. A listener can be in several pools, and also gets messages that name the node. So the
// size of a pool is the slots of its listeners, less those that other messages use.
type pool struct {
	listeners []*listener
	slots     *unicast.Slots
}

func (p *pool) resize() {
	size := 0
	for _, l := range p.listeners {
		size += max(l.slots-l.load(), 0) + l.jobs[p]
	}
	p.slots.Resize(size)
}

// Slots implements unicast.Limiter.
func (h *Hub) Slots(group, topic string) *unicast.Slots {
	h.mu.Lock()
	defer h.mu.Unlock()
	if p := h.poolFor(group, topic); p != nil {
		return p.slots
	}
	return nil
}

// poolOf returns the pool of which m takes a slot, or nil if m names no group.
func (h *Hub) poolOf(m *api.Message) *pool {
	if m.Group == "" {
		return nil
	}
	return h.poolFor(m.Group, m.Topic)
}

// poolFor returns the pool of a group's messages on topic, or nil if no listener answers them.
func (h *Hub) poolFor(group, topic string) *pool {
	set := make([]*listener, 0, 8) // seldom leaves the stack
	for _, l := range h.listeners {
		if l.opts.Answer && l.wants(topic) && h.serves(l, group) {
			set = append(set, l)
		}
	}
	if len(set) == 0 {
		return nil
	}
	slices.SortFunc(set, func(a, b *listener) int { return strings.Compare(a.session, b.session) })
	for _, p := range h.pools {
		if slices.Equal(p.listeners, set) {
			return p
		}
	}
	p := &pool{slices.Clone(set), unicast.NewSlots(0)}
	p.resize()
	h.pools = append(h.pools, p)
	return p
}

// resizePools brings all pools up to date, and discards those that have lost a listener.
func (h *Hub) resizePools() {
	h.pools = slices.DeleteFunc(h.pools, func(p *pool) bool {
		if slices.ContainsFunc(p.listeners, func(l *listener) bool { return l.gone || !l.accepting() || l.command.Down }) {
			return true
		}
		p.resize()
		return false
	})
}

// GroupLoad supplies the figures of unicast.GroupStats.
func (h *Hub) GroupLoad(group string) (slots, running int, lines []*unicast.Slots) {
	h.mu.Lock()
	defer h.mu.Unlock()
	serves := func(l *listener) bool { return l.opts.Answer && l.accepting() && !l.command.Down && h.serves(l, group) }
	for _, l := range h.listeners {
		if serves(l) {
			slots, running = slots+l.command.Parallel, running+l.load()
		}
	}
	for _, p := range h.pools {
		if slices.ContainsFunc(p.listeners, serves) {
			lines = append(lines, p.slots)
		}
	}
	return slots, running, lines
}

// serves reports whether l gets messages that were sent to group, which may be empty.
func (h *Hub) serves(l *listener, group string) bool {
	return l.opts.Watch || h.meansNode(group) || slices.Contains(l.opts.Groups, group)
}

// meansNode reports whether messages to group are delivered as if they named the node.
// That holds for tags and for the agent's own groups.
func (h *Hub) meansNode(group string) bool {
	return group == "" || strings.Contains(group, "=") || slices.Contains(h.groups, group)
}

// enter enters all the groups, or none.
func (h *Hub) enter(groups []string) error {
	for i, group := range groups {
		err := codec.ValidGroup(group)
		if err == nil {
			err = h.member.Enter(group)
		}
		if err != nil {
			h.exitUnserved(groups[:i])
			return enterFault(group, err)
		}
	}
	return nil
}

// exitUnserved exits those of the groups that no listener needs any more. A stopping agent
// keeps its groups, so that a broadcast to them names it as missing.
func (h *Hub) exitUnserved(groups []string) {
	for _, group := range groups {
		needs := func(l *listener) bool { return !l.draining && !l.command.Down && slices.Contains(l.opts.Groups, group) }
		if h.draining.Err() == nil && !h.meansNode(group) && !slices.ContainsFunc(h.listeners, needs) {
			_ = h.member.Exit(group) // fails only when the node has ended
		}
	}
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
	return api.NewFault(code, "", fmt.Sprintf("entering %s failed: %v%s", display.Word(group), err, next), err)
}
