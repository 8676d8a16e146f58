package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// OutboxPut stores a message. A topic without a listener usually causes only a warning, because the worker may be
// restarting or not deployed yet.
func (a *Agent) OutboxPut(ctx context.Context, to api.SendOptions, body []byte, extra wiring.PutOptions) (api.Stored, error) {
	isGroup, store := protocol.IsGroup(to.Node), a.localOutbox
	if isGroup && a.sharedOutbox != nil && !a.repeatsLocalJob(to, extra) {
		store = a.sharedOutbox
	}
	if store == nil {
		return api.Stored{}, a.noOutbox(api.NotDelivered)
	}
	if !isGroup {
		return a.putForNode(ctx, to, body, extra)
	}
	if a.sharedOutbox == nil && friend.Of(a.parts.Outbox).CheckGroupPut != nil {
		if err := a.AwaitJoin(ctx); err != nil { // the check needs the member list
			return api.Stored{}, err
		}
	}
	check := a.topicChecks.start(groupTopic{to.Node, to.Topic})
	id, err := store.Put(ctx, sharedoutbox.MessageOf(to), body, extra)
	if err != nil {
		return api.Stored{}, err
	}
	return a.describeStored(id, to, check.result(ctx)), nil
}

// repeatsLocalJob reports whether the local outbox knows the job's idempotency key from before the agent had a shared
// outbox. Such a job must go to the local outbox to be deduplicated.
func (a *Agent) repeatsLocalJob(to api.SendOptions, extra wiring.PutOptions) bool {
	return a.parts.Outbox != nil && friend.Of(a.parts.Outbox).HasKey(to.Node, to.Topic, to.Key, extra)
}

// putForNode stores a message for one node. Unless to.Force is set, it rejects a topic that looks misspelled, because
// the message would block all later ones for that node.
func (a *Agent) putForNode(ctx context.Context, to api.SendOptions, body []byte, extra wiring.PutOptions) (api.Stored, error) {
	a.peekAtTarget(ctx, to.Node)
	missing := a.queryListener(ctx, api.KindOutbox, to)
	if missing != nil && len(missing.Near) > 0 && !to.Force {
		next := api.Advise("correct %s, or store the message anyway with %s", api.OptionTopic, api.OptionForce)
		f := api.Explain(api.CodeNoListener, api.NotDelivered, missing.Cause(), next, missing).WithAside(missing.Aside())
		return api.Stored{}, f.Prefixed(fmt.Sprintf("the message for %s was not stored (%s): ", display.Word(to.Node), api.NotDelivered))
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
	absence := a.checkReceiver(to.Node)
	s.Receiver, s.Similar = receiverStatus(absence)
	switch why, next := explainIsolation(absence); {
	case why != "":
		s.Warning = why + "; " + next.In(api.CommandLine)
	case s.MissesGroup(to.Node):
		s.PlainWarning = fmt.Sprintf("no node named %s is known, so this message waits until one joins", to.Node)
		s.Warning = s.PlainWarning + "; " + api.DidYouMean("the group @"+to.Node)
	case missing != nil:
		effect := describeWait(to)
		s.Warning, s.PlainWarning = missing.Error()+effect, missing.Cause()+effect
	}
	return s
}

func describeWait(to api.SendOptions) string {
	switch {
	case protocol.IsGroup(to.Node):
		return fmt.Sprintf(": this message waits until a member of %s has one", display.Word(to.Node))
	case time.Until(to.Start()) > 0:
		return fmt.Sprintf(": once it is due, this message and later ones for %s wait until there is one", display.Word(to.Node))
	}
	return fmt.Sprintf(": this message and later ones for %s wait until there is one", display.Word(to.Node))
}

func (a *Agent) checkReceiver(name string) error {
	if !protocol.IsGroup(name) {
		_, err := a.Cluster.Lookup(name, unicast.ServiceRep)
		return err
	}
	members, err := a.Cluster.GroupMembers(name)
	if len(members) > 0 && lacksHome(err) {
		return nil
	}
	return err
}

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
