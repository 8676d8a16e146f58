package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

func topicsWithoutListeners(e *evidence) (found []Finding) {
	topics := make(map[string]Finding)
	messages, last := make(map[string]uint64), make(map[string]time.Time)
	for n := range e.reporters {
		for _, u := range n.Unheard {
			if n.crashesOn(u.Topic) { // crashingHandlers reports this case
				continue
			}
			f := topics[u.Topic]
			f.Nodes, f.Peers, f.Since = append(f.Nodes, n.Name), append(f.Peers, u.From), earlier(f.Since, e.local(n, u.First))
			if u.Near != "" {
				f.Do = "Did the sender mean " + name(u.Near) + "? "
			}
			topics[u.Topic] = f
			messages[u.Topic] += u.Messages
			if t := e.local(n, u.Last); t.After(last[u.Topic]) {
				last[u.Topic] = t
			}
		}
	}
	for topic, f := range sorted(topics) {
		f.Result, f.Title = Fail, "The topic "+name(topic)+" has no listener on "+names(f.Nodes)
		f.Why = fmt.Sprintf("%d attempts to send were rejected, the last from %s, %s ago.", messages[topic], names(f.Peers), span(max(e.now.Sub(last[topic]), time.Second)))
		if messages[topic] == 1 {
			f.Result, f.Why = Warn, "One message from "+names(f.Peers)+" was rejected."
		}
		f.Do += "Correct the topic at the sender, or start a listener on " + name(f.Nodes[0])
		if groups := e.groupsOf(f.Nodes[0]); len(groups) > 0 { // a report does not specify the messages' target
			f.Do += ". If the messages are for a group (it is in " + names(groups) + "), add --group and that group's name"
		}
		f.Do += ":"
		f.Command = command("parley listen --agent %s --topic %s --exec COMMAND", f.Nodes[0], topic)
		found = append(found, f)
	}
	return found
}

const clockTolerance = 5 * time.Second

// skewedClocks compares each clock with the median, because the examining node's own clock may be the wrong one.
func skewedClocks(e *evidence) (found []Finding) {
	nodes := slices.SortedStableFunc(e.reporters, func(a, b *node) int { return e.now.Add(a.Ahead).Compare(e.now.Add(b.Ahead)) })
	median := nodes[len(nodes)/2]
	if lower := nodes[(len(nodes)-1)/2]; lower.Ahead.Abs() < median.Ahead.Abs() {
		median = lower
	}
	for n := range e.reporters {
		apart, direction := n.Ahead-median.Ahead, "ahead"
		if apart.Abs()-n.Margin-median.Margin <= clockTolerance {
			continue
		}
		if apart < 0 {
			direction = "behind"
		}
		found = append(found, Finding{
			Result: Warn, Nodes: []string{n.Name}, Title: fmt.Sprintf("The clock of %s is %s %s", name(n.Name), span(apart), direction),
			Why: "The offset is relative to the median of all nodes. Certificates, signed broadcasts and the ordering of restarts depend on accurate clocks.",
			Do:  "Synchronize the clock. With systemd, on " + name(n.Name) + ":", Command: setClock,
		})
	}
	return found
}

const fullPercent = 80

func fullLimits(e *evidence) (found []Finding) {
	for n := range e.reporters {
		for _, l := range n.Limits {
			// The examination itself opens a connection to each node.
			ownDoing := n.self && l.Name == "outgoing_connections" && l.Used <= int64(len(e.nodes))
			if Percent(l) <= fullPercent || ownDoing {
				continue
			}
			f := Finding{
				Result: Warn, Nodes: []string{n.Name}, Title: fmt.Sprintf("%s is at %.0f %% of its limit %s", name(n.Name), Percent(l), name(l.Name)),
				Why: strings.TrimSpace(fmt.Sprintf("It uses %d of %d %s", l.Used, l.Max, text(l.Unit))) + ". docs/reference/limits.md describes what happens at the limit.",
			}
			l.Name = strings.TrimPrefix(l.Name, "shared_") // the shared outbox needs the same advice as the local one
			do, show := "Reduce the load", "info"
			switch {
			case strings.HasPrefix(l.Name, "outbox"):
				do, show = "Bring the receivers back or remove messages. Delayed jobs and dead letters also use space", "outbox"
			case l.Name == "state_bytes":
				do = "Delete or shorten values in its largest map or state. Deleted keys still use some space, so if keys are short-lived, " +
					"switch to a map with a maximum age, as in --map NEW:24h"
				show = "map"
			case l.Name == "result_bytes":
				do = "Near the limit, jobs that want a result are rejected. Fetch the results, store jobs without --result, or shorten the agent's --keep-results"
			case l.Name == "idempotency_key_bytes":
				do = "Near the limit, messages with new keys are rejected. Keys expire after an hour, so use fewer or shorter keys, especially in bulk imports"
				show = "info --json"
			case l.Name == "leaves":
				do = "Add members, or raise --max-leaves"
			}
			if l.Setting != "" {
				do += ". A Go program can raise " + name(l.Setting)
			}
			f.Do, f.Command = do+". To see the usage, run this on "+name(n.Name)+":", command("parley "+show+" --agent %s", n.Name)
			if l.Used >= l.Max {
				f.Result = Fail
			}
			found = append(found, f)
		}
	}
	return found
}

// These constants estimate the file descriptors that a node needs. filesPerPeer covers calls and pushes in both
// directions. filesBase covers gossip, files and clients.
const (
	filesPerPeer = 4
	filesBase    = 256
)

func lowFileDescriptors(e *evidence) (found []Finding) {
	members := 0
	for _, n := range e.nodes {
		if n.alive() && !n.Leaf {
			members++
		}
	}
	for n := range e.reporters {
		needed := filesBase + filesPerPeer*members
		if n.Reach != nil {
			needed += filesPerPeer * min(max(n.Reach.Guests, 0), len(e.nodes))
		}
		full := 100*float64(n.Files.Open) > fullPercent*float64(n.Files.Max)
		if n.Files.Max == 0 || n.Files.Max >= needed && !full {
			continue
		}
		f := Finding{
			Result: Warn, Nodes: []string{n.Name}, Title: name(n.Name) + " has too few file descriptors",
			Why:     fmt.Sprintf("It uses %d of %d, and a node in a cluster of this size should have at least %d. At the limit, new connections fail.", n.Files.Open, n.Files.Max, needed),
			Do:      "Raise LimitNOFILE in its systemd unit, or ulimit -n. For the running process:",
			Command: fmt.Sprintf("prlimit --nofile=%d --pid PID", max(65536, 2*int64(n.Files.Max))),
		}
		if full {
			f.Result = Fail
		}
		found = append(found, f)
	}
	return found
}

func versionProblems(e *evidence) []Finding { return append(tooOldNodes(e), mixedVersions(e)...) }

// tooOldNodes reports the nodes that were refused for their version. A node of commit 7218594 still admits them, so
// they can seem to work.
func tooOldNodes(e *evidence) (found []Finding) {
	refusals := make(map[string]dispute)
	for n := range e.reporters {
		for _, r := range n.Rejections {
			if peer := e.byName[r.Name]; r.Cause == wiretext.CauseTooOld && (peer == nil || !peer.alive()) {
				refusals[r.Name] = refusals[r.Name].with(n.Name, r.Reason, e.local(n, r.First))
			}
		}
	}
	for old, refusal := range sorted(refusals) {
		found = append(found, Finding{
			Result: Warn, Nodes: []string{old}, Peers: refusal.by, Since: refusal.since,
			Title: name(old) + " was refused because of its version",
			Why:   name(old) + " " + text(refusal.reason) + ".",
			Do:    "Upgrade that node, or stop it. To see its version, run this on its machine:", Command: "parley --version",
		})
	}
	return found
}

func mixedVersions(e *evidence) []Finding {
	versions, usual := make(map[string][]string), ""
	for _, n := range e.nodes {
		if v := n.version(); v != "" && v != unknownVersion {
			versions[v] = append(versions[v], n.Name)
			if len(versions[v]) > len(versions[usual]) {
				usual = v
			}
		}
	}
	if len(versions) < 2 {
		return nil
	}
	f := Finding{Result: Warn, Do: "Finish the upgrade, one node at a time. To see the version of every node:", Command: "parley top --count 1"}
	var sentences []string
	for v, nodes := range sorted(versions) {
		sentences = append(sentences, subject(nodes, "runs ", "run ")+name(v)+".")
		if v != usual {
			f.Nodes = append(f.Nodes, nodes...)
		}
	}
	f.Title, f.Why = subject(f.Nodes, "runs", "run")+" a different version", strings.Join(sentences[:min(len(sentences), maxFindings)], " ")
	return []Finding{f}
}
