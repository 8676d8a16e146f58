package hub

import "github.com/parley-mesh/parley/internal/control/api"

// output models the agent's own printing as a separate answering listener, which is not in the index. A stopped
// terminal therefore blocks only the messages that the agent would print.
type output struct {
	listener   *listener
	isPrinting bool // printAssigned is running
}

func (h *Hub) offerToOutputLocked(m *message) {
	only := []*listener{h.output.listener}
	if l := nextFree(only, m); l != nil {
		h.assignLocked(m, l)
	} else if !h.enqueueLocked(m, only) { // m is out of order: a later message in its lane has already been printed
		h.settleLocked(m, result{err: h.noListenerLocked(h.audienceOfLocked(m.Group, m.Topic), m.Kind)})
	}
}

func (h *Hub) startOutputLocked() {
	if o := &h.output; !o.isPrinting && len(o.listener.unsent) > 0 {
		o.isPrinting = true
		go h.printAssigned() // exits when no message is left; Config.Print stops blocking at shutdown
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
