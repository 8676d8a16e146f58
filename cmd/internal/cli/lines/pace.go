package lines

import (
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// MaxAutomatic is the most messages that may wait for a handler concurrently, unless Config.Parallel is set.
const MaxAutomatic = 64

// pace is an adaptive window that limits the calls in flight.
//
// The window avoids queuing lines at a busy handler, where they delay other senders and have an UNKNOWN outcome after a
// crash. It starts at one, grows while calls take a small fraction of the timeout, and shrinks when they take longer.
type pace struct {
	window, most int
	fixed        bool
	timeout      time.Duration
}

func newPace(cfg Config) pace {
	switch {
	case cfg.Parallel > 0:
		return pace{window: cfg.Parallel, fixed: true}
	case isOrdered(cfg.Message):
		return pace{window: 1, most: MaxParallel, timeout: cfg.Timeout}
	}
	return pace{window: 1, most: MaxAutomatic, timeout: cfg.Timeout}
}

// isOrdered reports whether a session delivers messages like d in order. Such messages do not wait for a handler.
func isOrdered(d api.Delivery) bool { return d.Kind == api.KindOutbox || mayBeQuiet(d) }

func mayBeQuiet(d api.Delivery) bool {
	return d.Kind == api.KindPush || d.Kind == api.KindPublish && !d.Acked
}

func (p *pace) finished(took time.Duration) {
	switch {
	case p.fixed:
	case took < p.timeout/8:
		p.window = min(p.window+1, p.most)
	case took > p.timeout/4:
		p.window = max(p.window-1, 1)
	}
}
