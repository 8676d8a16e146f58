package unicast

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

// GroupStats describes one node's work for a group.
type GroupStats struct {
	Slots   int `json:"slots"`   // sum of the node's concurrency limits, which other groups may share; 0 means unlimited
	Running int `json:"running"` // handlers currently running
	Waiting int `json:"waiting"` // senders queued for those slots, each with one or more messages

	Handled  uint64 `json:"handled"`  // messages whose handler returned nil
	Failed   uint64 `json:"failed"`   // messages whose handler failed
	Rejected uint64 `json:"rejected"` // attempts returned to their sender, usually because no slot was free
}

type groupCounters struct {
	active, running           atomic.Int64 // active includes jobs that are being admitted
	handled, failed, rejected atomic.Uint64
}

// record counts the result of a handler. It returns the duration to add to the slot statistics, or 0 for none.
func (c *groupCounters) record(s wirefmt.Status, took time.Duration) time.Duration {
	switch s {
	case wirefmt.StatusOK:
		c.handled.Add(1)
		return max(took, time.Microsecond)
	case wirefmt.StatusBusy, wirefmt.StatusNoHandler, wirefmt.StatusClosing, wirefmt.StatusForbidden:
		c.rejected.Add(1)
	default:
		c.failed.Add(1)
	}
	return 0 // the duration of a failure does not predict that of the next job
}

// handlerStatus returns the status under which a reply is counted. Outbox jobs are special, because some of their
// failures are reported in the body of a successful reply.
func handlerStatus(env *wirefmt.Envelope, s wirefmt.Status, reply []byte) wirefmt.Status {
	if s != wirefmt.StatusOK || env.Topic != protocol.TopicOutboxJob {
		return s
	}
	switch result, err := wirefmt.ParseOutboxResult(reply); {
	case err != nil, result.State == wirefmt.AttemptHandled:
		return s
	case result.State == wirefmt.AttemptFailed, result.State == wirefmt.AttemptLost:
		return wirefmt.StatusHandlerError
	}
	return wirefmt.StatusBusy
}

// countersOf returns the counters for the group of j. Only groups that this node has been in get an entry, so that
// senders cannot grow the map.
func (g *groups) countersOf(j *wirefmt.Job) *groupCounters {
	c, ok := g.counters.Load(j.Group)
	switch {
	case ok && !j.Unlisted:
		// This node is in the group, or has been.
	case j.Unlisted || !g.dir.InGroup(j.Group):
		// Return throwaway counters, so that the job is not counted.
		return new(groupCounters)
	default:
		c, _ = g.counters.LoadOrStore(j.Group, new(groupCounters))
	}
	return c.(*groupCounters)
}

// addLimits adds the slots and waiting senders of the outermost limits within h. counted holds the Slots that were
// already added.
func (st *GroupStats) addLimits(h Handler, group string, counted map[*Slots]bool) {
	addSlots := func(s *Slots) (size int) {
		if counted[s] {
			return 0
		}
		counted[s] = true
		size, waiting := s.state.Load()
		st.Waiting += waiting
		return size
	}
	switch x := h.(type) {
	case *limited:
		st.Slots += addSlots(x.slots)
	case wiring.GroupLoader[*Slots]:
		slots, running, lines := x.GroupLoad(group)
		st.Slots += slots
		st.Running = max(st.Running, running)
		for _, s := range lines {
			addSlots(s)
		}
	case *Mux:
		for _, pattern := range x.handlers.patterns() {
			st.addLimits(x.handlers.find(pattern), group, counted)
		}
	case wrapper:
		st.addLimits(x.Unwrap(), group, counted)
	}
}

func (g *groups) serveStats(context.Context, string, []byte) ([]byte, error) {
	return json.Marshal(g.m.GroupStats())
}
