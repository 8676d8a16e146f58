package agent

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// dataDir returns the absolute path of the data directory, or "" if there is none.
func (a *Agent) dataDir() string {
	dir := a.cfg.Cluster.DataDir
	if abs, err := filepath.Abs(dir); dir != "" && err == nil {
		return abs
	}
	return dir
}

// Logger returns the agent's log.
func (a *Agent) Logger() *slog.Logger { return a.log }

// logBacklog logs how many messages remain in the outbox.
func (a *Agent) logBacklog() {
	if box := a.outboxInfo(); box != nil && box.Waiting > 0 {
		a.log.Info("messages wait in the outbox for the next agent with this data directory",
			"messages", box.Waiting, "receivers", box.Receivers)
	}
}

func (a *Agent) boxStats(stats map[string]any) {
	if a.parts.Outbox != nil {
		stats["outbox"] = snake(a.parts.Outbox.Stats())
	}
	if a.parts.Inbox != nil {
		stats["inbox"] = snake(a.parts.Inbox.Stats())
	}
}

func (a *Agent) outboxInfo() *api.OutboxInfo {
	if a.parts.Outbox == nil {
		return nil
	}
	s := a.parts.Outbox.Stats()
	return &api.OutboxInfo{Waiting: s.Pending, Receivers: s.Receivers, Bytes: s.PendingBytes, Limit: preset.OutboxBytes, SetAside: s.Dead}
}

// OutboxPut stores a message. A topic without a listener is stored with a warning, since its
// worker may be restarting. A topic that looks misspelt is rejected unless to.Force is set:
// the message would hold up all later ones for that node.
func (a *Agent) OutboxPut(ctx context.Context, to api.Target, body []byte) (api.Stored, error) {
	if a.parts.Outbox == nil {
		return api.Stored{}, a.noOutbox(api.NotDelivered)
	}
	missing := a.queryReceivers(ctx, to)
	if missing != nil && len(missing.Near) > 0 && !to.Force {
		reason := fmt.Sprintf("the message for %s was not stored (%s): %v", display.Word(to.Node), api.NotDelivered, missing)
		next := api.Advise("correct %s, or store it all the same with %s", api.OptionTopic, api.OptionForce)
		return api.Stored{}, api.Explain(api.CodeNoListener, api.NotDelivered, reason, next, missing)
	}
	id, err := a.parts.Outbox.Put(ctx, to.Node, to.Topic, body, outbox.Options{TTL: to.TTL, Key: to.Key, Once: to.Once})
	if err != nil {
		return api.Stored{}, putFault(ctx, to, err)
	}
	s := api.Stored{ID: id.String()}
	absence := a.findReceiver(to.Node)
	switch why, next := explainIsolation(absence); {
	case why != "":
		s.Warning = why + "; " + next.In(api.CommandLine)
	case missing != nil && codec.IsGroup(to.Node):
		s.Warning = fmt.Sprintf("%v: this message waits until a member of %s has one", missing, display.Word(to.Node))
	case missing != nil:
		s.Warning = fmt.Sprintf("%v: this message and later ones for %s wait until there is one", missing, display.Word(to.Node))
	}
	s.Receiver, s.Similar = receiverStatus(absence)
	return s, nil
}

// queryReceivers is queryListener for a node, or for all members of a small group.
func (a *Agent) queryReceivers(ctx context.Context, to api.Target) (missing *hub.NoListenerError) {
	const maxQueries = 16
	nodes := []string{to.Node}
	if codec.IsGroup(to.Node) {
		a.fetchServices(ctx, to.Node)
		nodes, _ = a.Cluster.GroupMembers(to.Node)
	}
	if len(nodes) > maxQueries {
		return nil
	}
	for _, to.Node = range nodes {
		missing = a.queryListener(ctx, api.KindOutbox, to)
		if missing == nil {
			break
		}
	}
	return missing
}

// findReceiver returns why a node or group cannot receive messages, or nil.
func (a *Agent) findReceiver(name string) (err error) {
	if codec.IsGroup(name) {
		_, err = a.Cluster.GroupMembers(name)
	} else {
		_, err = a.Cluster.Lookup(name, unicast.ServiceRep)
	}
	return err
}

// receiverStatus returns the status of a receiver for which findReceiver gave err, and similar names if it is unknown.
func receiverStatus(err error) (status string, similar []string) {
	var lookup *cluster.LookupError
	switch {
	case errors.Is(err, cluster.ErrLeft):
		return string(cluster.Left), nil
	case errors.Is(err, cluster.ErrFailed), errors.Is(err, cluster.ErrUnproven):
		return string(cluster.Failed), nil
	case errors.Is(err, cluster.ErrNoService), errors.Is(err, cluster.ErrNotFetched):
		return api.ReceiverStarting, nil
	case errors.As(err, &lookup):
		return api.ReceiverUnknown, lookup.Similar
	}
	return string(cluster.Alive), nil
}

// OutboxList yields the messages for node, or for all nodes; with dead, only those set aside.
func (a *Agent) OutboxList(ctx context.Context, node string, dead bool) iter.Seq2[api.OutboxEntry, error] {
	const page = 256
	return func(yield func(api.OutboxEntry, error) bool) {
		if a.parts.Outbox == nil {
			yield(api.OutboxEntry{}, a.noOutbox(""))
			return
		}
		absent := make(map[string]string)
		for after, more := (outbox.ID{}), true; more && ctx.Err() == nil; {
			entries, err := a.parts.Outbox.List(node, after, page)
			if err != nil {
				yield(api.OutboxEntry{}, boxFault(ctx, "the outbox cannot be listed", "", err))
				return
			}
			for _, e := range entries {
				after = e.ID
				if dead && e.Reason == 0 {
					continue
				}
				if !yield(a.entry(&e, absent), nil) {
					return
				}
			}
			more = len(entries) == page
		}
	}
}

// OutboxShow returns a message with its body.
func (a *Agent) OutboxShow(ctx context.Context, id string) (api.OutboxEntry, error) {
	at, err := a.outboxID(id)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	e, err := a.parts.Outbox.Show(at)
	if err != nil {
		return api.OutboxEntry{}, boxFault(ctx, id+" cannot be shown", id, err)
	}
	out := a.entry(&e, map[string]string{})
	out.Content = e.Body
	return out, nil
}

// OutboxRemove removes a message and returns it.
func (a *Agent) OutboxRemove(ctx context.Context, id string) (api.OutboxEntry, error) {
	at, err := a.outboxID(id)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	e, err := a.parts.Outbox.Remove(ctx, at)
	if err != nil {
		return api.OutboxEntry{}, boxFault(ctx, id+" is not removed", id, err)
	}
	return a.entry(&e, map[string]string{}), nil
}

// OutboxRetry requeues a message and returns its ID, which may be a new one.
func (a *Agent) OutboxRetry(ctx context.Context, id string) (string, error) {
	at, err := a.outboxID(id)
	if err != nil {
		return "", err
	}
	now, err := a.parts.Outbox.Retry(ctx, at)
	if err != nil {
		return "", boxFault(ctx, id+" is not tried again", id, err)
	}
	return now.String(), nil
}

// outboxID reads an id for an agent that has an outbox.
func (a *Agent) outboxID(id string) (outbox.ID, error) {
	if a.parts.Outbox == nil {
		return outbox.ID{}, a.noOutbox("")
	}
	at, err := outbox.ParseID(id)
	if err != nil {
		return at, api.NewFault(api.CodeUsage, "", display.Word(id)+" does not name a message; it is written NODE/NUMBER, as in node2/17", err)
	}
	return at, nil
}

// entry describes e. absent caches the results of absence.
func (a *Agent) entry(e *outbox.Entry, absent map[string]string) api.OutboxEntry {
	out := api.OutboxEntry{
		ID: e.ID.String(), Node: e.ID.Node, Member: e.Member, State: api.StateWaiting, Topic: e.Topic, Key: e.Key, Size: e.Size,
		Put: e.Put, TTL: e.TTL.Milliseconds(), Attempts: e.Attempts, MaybeHandled: e.MaybeHandled, Why: e.Text, Cancelled: e.Cancelled,
	}
	if e.Behind != (outbox.ID{}) {
		out.Behind = e.Behind.String()
	}
	if !e.Running.IsZero() {
		out.RunningSince = &e.Running
	}
	switch {
	case e.Reason != 0:
		out.State, out.SetAside = e.Reason.String(), &e.When
		return out
	case e.TTL > 0:
		at := time.Now().Add(e.Left)
		out.Expires = &at
	}
	if out.Why == "" && e.Member != "" {
		out.Why = e.Member + " has it"
	}
	if out.Why == "" && out.RunningSince == nil {
		why, asked := absent[e.ID.Node]
		if !asked {
			why = a.absence(e.ID.Node)
			absent[e.ID.Node] = why
		}
		out.Why = why
	}
	return out
}

// absence returns why node cannot receive messages, or "" if it can.
func (a *Agent) absence(node string) string {
	err := a.findReceiver(node)
	switch obstacle, _ := explainIsolation(err); {
	case obstacle != "" && errors.Is(err, cluster.ErrUnknownNode): // the name may be misspelt all the same
		return whyUnknown + "; " + obstacle
	case obstacle != "":
		return obstacle
	case errors.Is(err, cluster.ErrEmptyGroup):
		return cluster.ErrEmptyGroup.Error()
	case errors.Is(err, cluster.ErrUnknownNode):
		return whyUnknown
	case errors.Is(err, cluster.ErrLeft):
		return "it left the cluster" + ago(err)
	case errors.Is(err, cluster.ErrFailed):
		return "it has failed" + ago(err)
	case errors.Is(err, cluster.ErrUnproven):
		return unproven(err)
	case errors.Is(err, cluster.ErrNoService):
		return "it is alive but accepts no messages"
	}
	return ""
}
