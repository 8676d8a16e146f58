package doctor

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
)

// minShedCalls is the number of calls that overload must have dropped to cause a finding. A single one may just have
// had a short timeout.
const minShedCalls = 3

// widenBottleneck lists every place in which calls can queue, because a sender sees only their delay.
const widenBottleneck = "add capacity where they queue: the handler's `--parallel` or `Limit`, a pool or lock inside it, or the network link."

// overloadedReceiver sums the episodes that all nodes report for one node or group. Its times use this node's clock.
type overloadedReceiver struct {
	overload.Episode
	topics    []string
	reporters []string
}

func (e *evidence) overloadedReceivers() map[string]overloadedReceiver {
	receivers := make(map[string]overloadedReceiver)
	for n := range e.reporters {
		for _, episode := range n.Report.Overloads {
			r := receivers[episode.To]
			r.Calls += episode.Calls
			r.First = earlier(r.First, e.local(n, episode.First))
			if last := e.local(n, episode.Last); last.After(r.Last) {
				r.Last = last
			}
			if episode.Topic != "" {
				r.topics = append(r.topics, episode.Topic)
			}
			r.reporters = append(r.reporters, n.Name)
			receivers[episode.To] = r
		}
	}
	return receivers
}

func overloads(e *evidence) (found []Finding) {
	for to, r := range sorted(e.overloadedReceivers()) {
		if r.Calls < minShedCalls {
			continue
		}
		calls := fmt.Sprintf("%d calls", r.Calls)
		if len(r.topics) > 0 {
			calls += " on " + names(distinct(r.topics))
		}
		f := Finding{Result: Warn, Title: name(to) + " is overloaded", Since: r.First}
		f.Why = calls + " waited too long for a slot, and were not delivered."
		if quiet := e.now.Sub(r.Last); quiet > 10*time.Second {
			f.Why += " The last one was " + span(quiet) + " ago, so the overload may be over."
		}
		if protocol.IsGroup(to) {
			f.Nodes, f.Command = r.reporters, command("parley groups %s", to)
			f.Do = "Add members, send fewer or smaller calls, or " + widenBottleneck + " To see the members' load:"
		} else {
			f.Nodes, f.Peers, f.Command = []string{to}, r.reporters, command("parley info %s", to)
			f.Do = "Spread the calls over a group, send fewer or smaller calls, or " + widenBottleneck + " To see the handlers' load:"
		}
		found = append(found, f)
	}
	return found
}

func missedBroadcasts(e *evidence) (found []Finding) {
	for n := range e.reporters {
		missed := n.Report.MissedBroadcasts
		if missed == 0 {
			continue
		}
		found = append(found, Finding{
			Result: Warn, Nodes: []string{n.Name}, Title: name(n.Name) + " has missed " + display.Count(int(min(missed, 1<<30)), "broadcast"),
			Why: "In the last " + span(status.Recent) + ", the node was unreachable or too slow, or one of its listeners was too slow or crashed. Its log has the cause.",
			Do: "Reload any state on " + name(n.Name) + " that depends on broadcasts, unless its programs do so when they are told that they lagged. " +
				"If a handler is too slow, broadcast less or speed it up. To see the handlers' load:",
			Command: command("parley info %s", n.Name),
		})
	}
	return found
}
