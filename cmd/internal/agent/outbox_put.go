package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/hub"
	"github.com/parley-mesh/parley/cmd/internal/sharedoutbox"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/display"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// OutboxPut stores a message. A topic without a listener is stored with a warning, because its worker may be
// restarting or not deployed yet.
func (a *Agent) OutboxPut(ctx context.Context, to api.SendOptions, body []byte, extra wiring.PutOptions) (api.Stored, error) {
	isGroup, store := codec.IsGroup(to.Node), a.localOutbox
	if isGroup && a.sharedOutbox != nil && !a.repeatsLocalJob(to, extra) {
		store = a.sharedOutbox
	}
	if store == nil {
		return api.Stored{}, a.noOutbox(api.NotDelivered)
	}
	if !isGroup {
		return a.putForNode(ctx, to, body, extra)
	}
	check := a.topicChecks.start(groupTopic{to.Node, to.Topic})
	id, err := store.Put(ctx, sharedoutbox.MessageOf(to), body, extra)
	if err != nil {
		return api.Stored{}, err
	}
	return a.describeStored(id, to, check.result(ctx)), nil
}

// repeatsLocalJob reports whether the key of a job was used in the local outbox, before the agent had a shared one.
func (a *Agent) repeatsLocalJob(to api.SendOptions, extra wiring.PutOptions) bool {
	return a.parts.Outbox != nil && friend.Of(a.parts.Outbox).HasKey(to.Node, to.Topic, to.Key, extra)
}

// putForNode rejects a topic that looks misspelled unless to.Force is set, because the message would block all later
// ones for that node.
func (a *Agent) putForNode(ctx context.Context, to api.SendOptions, body []byte, extra wiring.PutOptions) (api.Stored, error) {
	a.peekAtTarget(ctx, to.Node)
	missing := a.queryListener(ctx, api.KindOutbox, to)
	if missing != nil && len(missing.Near) > 0 && !to.Force {
		reason := fmt.Sprintf("the message for %s was not stored (%s): %v", display.Word(to.Node), api.NotDelivered, missing)
		next := api.Advise("correct %s, or store the message anyway with %s", api.OptionTopic, api.OptionForce)
		return api.Stored{}, api.Explain(api.CodeNoListener, api.NotDelivered, reason, next, missing)
	}
	id, err := a.localOutbox.Put(ctx, sharedoutbox.MessageOf(to), body, extra)
	if err != nil {
		return api.Stored{}, err
	}
	return a.describeStored(id, to, missing), nil
}

// describeStored reports the state of a stored message's receiver. missing is nil unless the topic has no listener.
func (a *Agent) describeStored(id string, to api.SendOptions, missing *hub.NoListenerError) api.Stored {
	s := api.Stored{ID: id}
	absence := a.findReceiver(to.Node)
	s.Receiver, s.Similar = receiverStatus(absence)
	switch why, next := explainIsolation(absence); {
	case why != "":
		s.Warning = why + "; " + next.In(api.CommandLine)
	case s.MissesGroup(to.Node):
		s.Warning = fmt.Sprintf("no node named %s is known, so this message waits until one joins; "+wiretext.DidYouMean+"the group @%[1]s?", to.Node)
	case missing != nil && codec.IsGroup(to.Node):
		s.Warning = fmt.Sprintf("%v: this message waits until a member of %s has one", missing, display.Word(to.Node))
	case missing != nil && time.Until(to.Start()) > 0:
		s.Warning = fmt.Sprintf("%v: once it is due, this message and later ones for %s wait until there is one", missing, display.Word(to.Node))
	case missing != nil:
		s.Warning = fmt.Sprintf("%v: this message and later ones for %s wait until there is one", missing, display.Word(to.Node))
	}
	return s
}

// findReceiver returns why a node or group cannot receive messages, or nil.
func (a *Agent) findReceiver(name string) error {
	if !codec.IsGroup(name) {
		_, err := a.Cluster.Lookup(name, unicast.ServiceRep)
		return err
	}
	members, err := a.Cluster.GroupMembers(name)
	if len(members) > 0 && lacksHome(err) {
		return nil
	}
	return err
}

// receiverStatus returns the status of a receiver for which findReceiver gave err, and similar names if it is unknown.
func receiverStatus(err error) (status string, similar []string) {
	var lookup *cluster.LookupError
	switch {
	case errors.Is(err, cluster.ErrLeft):
		return string(cluster.Left), nil
	case errors.Is(err, cluster.ErrFailed), errors.Is(err, cluster.ErrUnproven), lacksHome(err):
		return string(cluster.Failed), nil
	case errors.Is(err, cluster.ErrNoService), errors.Is(err, cluster.ErrNotFetched):
		return api.ReceiverStarting, nil
	case errors.As(err, &lookup):
		return api.ReceiverUnknown, lookup.Similar
	}
	return string(cluster.Alive), nil
}
