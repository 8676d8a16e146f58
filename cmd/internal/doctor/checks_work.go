package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

// A troubledHandler aggregates a handler that has the same problem on one or more nodes, as in a pool of workers.
type troubledHandler struct {
	status.Handler // as reported by the first node
	Finding        // only Nodes and Since are set initially
	first          string
	messages       int // unhandled messages, summed over the nodes
	starting       int
	running        int
	lastFailure    time.Time // the latest on any node, by this node's clock
}

// troubledHandlers returns the handlers with the given problem. Handlers for the same topics and groups count as one.
func (e *evidence) troubledHandlers(trouble status.Trouble) (all []*troubledHandler) {
	byScope := make(map[string]*troubledHandler)
	for n := range e.reporters {
		for _, h := range n.Handlers {
			if h.Trouble != trouble {
				continue
			}
			scope := handlerName(h)
			if h.EventHandler > 0 { // equal numbers on different nodes need not be the same command
				scope += " on " + n.Name
			}
			if byScope[scope] == nil {
				byScope[scope] = &troubledHandler{Handler: h, first: n.Name}
			}
			t := byScope[scope]
			t.Nodes = append(t.Nodes, n.Name)
			t.messages += h.FailedInARow + h.NotNowInARow
			t.starting += h.Starting
			t.running += h.Running
			if trouble != status.Crashing && trouble != status.Starting {
				t.Since = earlier(t.Since, e.local(n, h.FailingSince))
			}
			if at := e.local(n, h.LastFailureAt); at.After(t.lastFailure) {
				t.lastFailure = at
			}
		}
	}
	for _, scope := range slices.Sorted(maps.Keys(byScope)) {
		all = append(all, byScope[scope])
	}
	return all
}

func handlerName(h status.Handler) string {
	noun := "handler"
	switch {
	case h.EventHandler > 0:
		noun = fmt.Sprint("event handler #", h.EventHandler)
	case h.Worker:
		noun = "worker"
	case h.Subscribes:
		noun = "subscriber"
	}
	if len(h.Topics) > 0 {
		noun += " for " + names(h.Topics)
	}
	switch {
	case len(h.Groups) == 0:
	case h.Subscribes: // omit "@", because a subscription group is not a target for messages
		noun += " in the subscription group " + name(strings.TrimPrefix(h.Groups[0], "@"))
	default:
		noun += " in " + names(h.Groups)
	}
	return noun
}

func (t *troubledHandler) subject() string {
	return "The " + handlerName(t.Handler) + " on " + names(t.Nodes)
}

func quote(lead, err string) string {
	if err == "" {
		return ""
	}
	return " " + lead + ": " + strings.TrimRight(text(err), ".") + "."
}

func (t *troubledHandler) showNode(do string) {
	t.Do, t.Command = do+" To see its state and last error:", command("parley info %s", t.first)
}

func frozenHandlers(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(failing.Frozen) {
		t.Result, t.Title = Warn, t.subject()+" is frozen"
		t.Why = "Its process is suspended, or a handler is blocking it. It receives no further messages in the meantime."
		if t.running > 0 {
			t.Result = Fail
			t.Why += " It holds " + display.Count(t.running, "message") + " until it replies or they time out."
		}
		t.showNode("Resume or stop the process, which releases its messages. If a long job blocks its event loop, run that job in a thread.")
		found = append(found, t.Finding)
	}
	return found
}

func fullHandlers(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(failing.Full) {
		t.Result, t.Title = Warn, t.subject()+" is not keeping up"
		t.Why = "Its queue is full. Nodes that push to it are blocked by backpressure, including their pushes on other topics."
		t.showNode("Push more slowly, or start another listener for the topic. A listener handles one sender's pushes one at a time.")
		found = append(found, t.Finding)
	}
	return found
}

func crashingHandlers(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(status.Crashing) {
		t.Result, t.Title = Fail, t.subject()+" keeps crashing"
		if !t.Worker {
			t.Title = t.subject() + " cannot run"
		}
		t.Why = fmt.Sprintf("On %s it has failed %s, and has %d of %s in service.", name(t.first), display.Count(t.Crashes, "time"), t.Ready, display.Count(t.Slots, "slot")) +
			quote("The last error", t.LastCrash)
		t.showNode("Fix the command or its dependencies. It is restarted automatically, and its standard error is in the node's log.")
		found = append(found, t.Finding)
	}
	return found
}

func (n *node) crashesOn(topic string) bool {
	return slices.ContainsFunc(n.Handlers, func(h status.Handler) bool {
		return h.Trouble == status.Crashing && !h.Subscribes && slices.ContainsFunc(h.Topics, func(p string) bool { return pattern.Match(p, topic) })
	})
}

func failingHandlers(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(status.Failing) {
		if t.EventHandler > 0 {
			found = append(found, t.eventHandlerFinding())
			continue
		}
		t.Result, t.Title = Fail, t.subject()+" fails every message"
		t.Why = display.Count(t.messages, "attempt") + " in a row did not succeed." + quote("The last error", t.LastFailure)
		if quiet := e.now.Sub(t.lastFailure); quiet > 10*time.Second && !t.lastFailure.IsZero() {
			t.Why += " That was " + display.Duration(quiet.Round(time.Second)) + " ago. The next message will show whether it has recovered."
		}
		t.showNode("Fix the handler or the service behind it. Stored messages are retried for a while, and then become dead letters.")
		found = append(found, t.Finding)
	}
	return found
}

func (t *troubledHandler) eventHandlerFinding() Finding {
	t.Result, t.Title = Fail, t.subject()+" keeps failing"
	t.Why = display.Count(t.messages, "run") + " in a row failed or timed out."
	t.Do = "Fix the command or the service behind it. The agent retries it automatically."
	if t.messages == 0 || t.running > 0 {
		t.Title, t.Why = t.subject()+" is stuck", "Its current run has not finished."
		t.Do = "Set a `timeout` in its table and reload the agent, which stops the run and starts another."
	}
	t.Why += " The files or services that it updates may be out of date."
	t.Do += " To see the command and its last error, run this on " + name(t.first) + ":"
	t.Command = command("parley info --agent %s", t.first)
	return t.Finding
}

func deferringHandlers(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(status.NotNow) {
		t.Result, t.Title = Warn, t.subject()+` keeps replying "not now"`
		t.Why = display.Count(t.messages, "attempt") + " in a row did not succeed." + quote("The last reason", t.LastFailure)
		t.showNode("Restore the service that the handler is waiting for. Stored messages use up no attempts in the meantime, and resume automatically.")
		found = append(found, t.Finding)
	}
	return found
}

func failingJobs(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(status.Retrying) {
		t.Result, t.Title = Warn, t.subject()+" keeps failing a stored job"
		t.Why = display.Count(t.messages, "attempt") + " in a row did not succeed, all for one or two jobs. Either those jobs or the handler may be at fault." +
			quote("The last error", t.LastFailure)
		t.Do = "Fix the cause, or remove the job with `parley outbox rm`. Otherwise it becomes a dead letter. To find it, run this on its sender:"
		t.Command = "parley outbox ls"
		found = append(found, t.Finding)
	}
	return found
}

func startingWorkers(e *evidence) (found []Finding) {
	for _, t := range e.troubledHandlers(status.Starting) {
		t.Result, t.Title = Note, t.subject()+" is starting"
		t.Why = "Workers that have not read their input yet: " + fmt.Sprint(t.starting) + ". Messages go to other workers, or wait."
		t.Do, t.Command = "If this persists, check that the program reads its standard input. To see its slots:", command("parley info %s", t.first)
		found = append(found, t.Finding)
	}
	return found
}

func refusedReloads(e *evidence) (found []Finding) {
	for n := range e.reporters {
		if n.Reload.Refused {
			found = append(found, Finding{
				Result: Warn, Nodes: []string{n.Name}, Since: e.local(n, n.Reload.Time), Title: name(n.Name) + " rejected its last reload",
				Why: "It is running with the old configuration, and may fail to restart with the new one." + quote("The error", n.Reload.Error),
				Do:  "Correct the file and reload on " + name(n.Name) + ", which also shows the error:", Command: command("parley reload --agent %s", n.Name),
			})
		}
	}
	return found
}

func policyRejections(e *evidence) (found []Finding) {
	rules, messages := make(map[string]Finding), make(map[string]uint64)
	for n := range e.reporters {
		for _, r := range n.Forbidden {
			what := name(r.Kind) + " messages from " + name(r.From)
			if r.Topic != "" {
				what += " on topic " + name(r.Topic)
			}
			rule := name("node:" + policyWord(r.From, "NAME") + " " + policyWord(r.Kind, "KIND") + " " + policyWord(r.Topic, "TOPIC"))
			f := rules[what]
			f.Nodes, f.Peers, f.Since = append(f.Nodes, n.Name), []string{r.From}, earlier(f.Since, e.local(n, r.First))
			f.Do, f.Command = adviceForForbidden(n, rule)
			rules[what] = f
			messages[what] += r.Messages
		}
	}
	for what, f := range sorted(rules) {
		f.Result, f.Title = Warn, "The policy of "+names(f.Nodes)+" denies "+what
		f.Why = fmt.Sprintf("Rejected attempts: %d.", messages[what])
		found = append(found, f)
	}
	return found
}

// policyWord returns s if a policy would read it as one literal name, and otherwise the placeholder. The rejected
// sender controls the topic, and must not be able to make the doctor suggest a wider rule.
func policyWord(s, placeholder string) string {
	if s == "" || strings.ContainsAny(s, "*#,`") || strings.ContainsFunc(s, unicode.IsSpace) {
		return placeholder
	}
	return s
}

func deadLetters(e *evidence) (found []Finding) {
	for n := range e.reporters {
		if n.DeadLetters > 0 {
			found = append(found, Finding{
				Result: Warn, Nodes: []string{n.Name},
				Title:   "The outbox of " + name(n.Name) + " has " + display.Count(int(min(n.DeadLetters, 1<<30)), "dead letter"),
				Why:     "These messages expired, kept failing or are damaged. They stay on disk, and are not delivered.",
				Do:      "Resend them with `parley outbox retry`, or remove them with `parley outbox rm`. To list them with their reasons, run this on " + name(n.Name) + ":",
				Command: command("parley outbox ls --agent %s --dead", n.Name),
			})
		}
	}
	return found
}

// fullDisk is the free space below which writes to an outbox or inbox fail, or are about to.
const fullDisk = 1 << 20

func (n *node) hasFullDisk() bool { return n.Disk.NearlyFull() && n.Disk.Free < fullDisk }

func hasDisks(e *evidence) bool {
	return slices.ContainsFunc(e.nodes, func(n *node) bool { return n.Report != nil && n.Disk.Size > 0 })
}

func fullDisks(e *evidence) (found []Finding) {
	for n := range e.reporters {
		if !n.Disk.NearlyFull() {
			continue
		}
		f := Finding{
			Result: Warn, Nodes: []string{n.Name}, Title: "The disk of " + name(n.Name) + " is nearly full",
			Why: fmt.Sprintf("The volume of its data directory has %d of %d MiB free. When it is full, the node cannot store messages or record them as handled.", n.Disk.Free>>20, n.Disk.Size>>20),
			Do:  "Free some disk space or enlarge the volume. No restart is needed. To find the directory, run this on " + name(n.Name) + ":", Command: command("parley info --agent %s", n.Name),
		}
		if n.hasFullDisk() {
			f.Result, f.Title = Fail, "The disk of "+name(n.Name)+" is full"
		}
		found = append(found, f)
	}
	return found
}

// withoutErrors returns a copy of r without the errors of handlers and reloads, which may quote message bodies or
// configuration files.
func withoutErrors(r *status.Report) *status.Report {
	bare := *r
	bare.Reload.Error, bare.Handlers = "", slices.Clone(r.Handlers)
	for i := range bare.Handlers {
		bare.Handlers[i].LastCrash, bare.Handlers[i].LastFailure = "", ""
	}
	return &bare
}
