package hub

import "github.com/parley-mesh/parley/internal/control/api"

// output is the agent's own printing, as an answering listener that no audience has. So a terminal that is
// stopped holds up only the messages for it.
type output struct {
	listener   *listener
	isPrinting bool // a goroutine prints
}

func (h *Hub) offerToOutputLocked(m *message) {
	only := []*listener{h.output.listener}
	if l := nextFree(only, m); l != nil {
		h.assignLocked(m, l)
	} else if !h.enqueueLocked(m, only) { // a later message of its lane is printed already
		h.settleLocked(m, result{err: h.noListenerLocked(h.audienceOfLocked(m.Group, m.Topic), m.Kind)})
	}
}

// startOutputLocked makes sure that the assigned messages are printed.
func (h *Hub) startOutputLocked() {
	if o := &h.output; !o.isPrinting && len(o.listener.unsent) > 0 {
		o.isPrinting = true
		go h.printAssigned() // ends when none is left; Config.Print returns once the agent has stopped
	}
}

func (h *Hub) printAssigned() {
	l := h.output.listener
	for {
		h.mu.Lock()
		ev, ok := l.pop()
		d := l.given[ev.Seq]
		h.output.isPrinting = ok
		h.mu.Unlock()
		if !ok {
			return
		}
		if ev.Type != api.ListenerMessage {
			continue
		}
		err := h.print(d.msg.ctx, *ev.Message)
		h.mu.Lock()
		if l.given[d.seq] == d {
			h.finishLocked(d, result{err: err})
		}
		h.unlock(nil)
	}
}
