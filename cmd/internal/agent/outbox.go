package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/display"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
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
	if box := a.outboxInfo(); box != nil && box.Waiting+box.Delayed > 0 {
		a.log.Info("messages remain in the outbox for the next agent that uses this data directory",
			"messages", box.Waiting, "receivers", box.Receivers, "delayed", box.Delayed)
	}
}

func (a *Agent) boxStats(stats map[string]any) {
	if a.parts.Outbox != nil {
		stats["outbox"] = storeStats(a.parts.Outbox.Stats())
	}
	if a.parts.Inbox != nil {
		stats["inbox"] = storeStats(a.parts.Inbox.Stats())
	}
}

// storeStats returns the Stats of a store for JSON. The texts about faults appear only while there is one.
func storeStats(stats any) map[string]any {
	fields := snake(stats).(map[string]any)
	maps.DeleteFunc(fields, func(_ string, value any) bool { return value == "" })
	return fields
}

// disabledStore returns why the outbox or the inbox is disabled, or "" if neither is.
func (a *Agent) disabledStore() (cause string) {
	if a.parts.Outbox != nil {
		cause = a.parts.Outbox.Stats().Disabled
	}
	if a.parts.Inbox != nil && cause == "" {
		cause = a.parts.Inbox.Stats().Disabled
	}
	return cause
}

func (a *Agent) outboxInfo() *api.OutboxInfo {
	if a.parts.Outbox == nil {
		return nil
	}
	s := a.parts.Outbox.Stats()
	return &api.OutboxInfo{
		Waiting: s.Pending, Receivers: s.Receivers, Bytes: s.PendingBytes, Limit: preset.OutboxBytes, SetAside: s.Dead,
		Delayed: s.Delayed, Results: s.Results, ResultBytes: s.ResultBytes,
	}
}

// OutboxPut stores a message. A topic without a listener is stored with a warning, since its
// worker may be restarting. A topic that looks misspelt is rejected unless to.Force is set:
// the message would hold up all later ones for that node.
func (a *Agent) OutboxPut(ctx context.Context, to api.SendOptions, body []byte, extra wiring.PutOptions) (api.Stored, error) {
	if a.parts.Outbox == nil {
		return api.Stored{}, a.noOutbox(api.NotDelivered)
	}
	a.peekAtTarget(ctx, to.Node)
	missing := a.queryReceivers(ctx, to)
	if missing != nil && len(missing.Near) > 0 && !to.Force {
		reason := fmt.Sprintf("the message for %s was not stored (%s): %v", display.Word(to.Node), api.NotDelivered, missing)
		next := api.Advise("correct %s, or store the message anyway with %s", api.OptionTopic, api.OptionForce)
		return api.Stored{}, api.Explain(api.CodeNoListener, api.NotDelivered, reason, next, missing)
	}
	options := outbox.Options{TTL: to.TTL, Key: to.Key, Once: to.Once, Result: to.KeepResult, At: to.Start(), Attempts: to.Attempts}
	id, err := friend.Of(a.parts.Outbox).Put(ctx, to.Node, to.Topic, body, options, extra)
	if err != nil {
		return api.Stored{}, putFault(ctx, to, err)
	}
	s := api.Stored{ID: id.String()}
	absence := a.findReceiver(to.Node)
	s.Receiver, s.Similar = receiverStatus(absence)
	switch why, next := explainIsolation(absence); {
	case why != "":
		s.Warning = why + "; " + next.In(api.CommandLine)
	case s.MissesGroup(to.Node):
		s.Warning = fmt.Sprintf("no node named %s is known, so this message waits until one joins; "+wiretext.DidYouMean+"the group @%[1]s?", to.Node)
	case missing != nil && codec.IsGroup(to.Node):
		s.Warning = fmt.Sprintf("%v: this message waits until a member of %s has one", missing, display.Word(to.Node))
	case missing != nil && time.Until(options.At) > 0:
		s.Warning = fmt.Sprintf("%v: once it is due, this message and later ones for %s wait until there is one", missing, display.Word(to.Node))
	case missing != nil:
		s.Warning = fmt.Sprintf("%v: this message and later ones for %s wait until there is one", missing, display.Word(to.Node))
	}
	return s, nil
}

// queryReceivers is queryListener for a node, or for all members of a small group.
func (a *Agent) queryReceivers(ctx context.Context, to api.SendOptions) (missing *hub.NoListenerError) {
	const maxQueries = 16
	nodes := []string{to.Node}
	if codec.IsGroup(to.Node) {
		var err error
		nodes, err = a.Cluster.GroupMembers(to.Node)
		if errors.Is(err, cluster.ErrNotFetched) {
			a.fetchServices(ctx, to.Node)
			nodes, _ = a.Cluster.GroupMembers(to.Node)
		}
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

// OutboxShow returns a message with its body.
func (a *Agent) OutboxShow(ctx context.Context, id string) (api.OutboxEntry, error) {
	at, err := a.outboxID(id)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	e, err := a.parts.Outbox.Show(at)
	if err != nil {
		return api.OutboxEntry{}, a.messageFault(ctx, "cannot be shown", at, err)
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
		return api.OutboxEntry{}, a.messageFault(ctx, "was not removed", at, err)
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
		return "", a.messageFault(ctx, "was not retried", at, err)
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
		return at, api.NewFault(api.CodeUsage, "", display.Word(id)+" is not a message ID; use NODE/NUMBER, such as node2/17", err)
	}
	return at, nil
}
