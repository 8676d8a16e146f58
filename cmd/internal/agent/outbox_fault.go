package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

func (a *Agent) noOutbox(outcome string) *api.Fault {
	said := ""
	if outcome != "" {
		said = " (" + outcome + ")"
	}
	return api.NewFault(api.CodeNoOutbox, outcome, fmt.Sprintf(
		"the agent %s has no outbox%s: it was started without --data-dir DIRECTORY", display.Word(a.Cluster.Name()), said), nil)
}

func putFault(ctx context.Context, receiver string, err error) *api.Fault {
	outcome, state := api.NotDelivered, "is not in the outbox"
	if errors.Is(err, outbox.ErrUncertain) {
		outcome, state = api.Unknown, "may or may not be in the outbox"
	}
	code, why, next := explainBox(ctx, "", err)
	if outcome == api.Unknown {
		next = api.Advise("%s. You can safely resend it with the same %s, and it is stored only once", next, api.OptionKey)
	}
	return api.Explain(code, outcome, fmt.Sprintf("the message for %s %s (%s): %s", display.Word(receiver), state, outcome, why), next, err)
}

func boxFault(ctx context.Context, what, id string, err error) *api.Fault {
	code, why, next := explainBox(ctx, id, err)
	return api.Explain(code, "", what+": "+why, next, err)
}

// messageFault is like boxFault, but if the message no longer exists, it reports what happened to it.
func (d diskOutbox) messageFault(ctx context.Context, what string, id outbox.ID, err error) *api.Fault {
	what = id.String() + " " + what
	if errors.Is(err, outbox.ErrNotFound) {
		switch job, unknown := friend.Of(d.box).PeekJob(id); {
		case unknown != nil:
		case job.State == outbox.JobDone, job.State == outbox.JobCancelled:
			reason := fmt.Sprintf("%s: the message no longer exists, because it is %s", what, job.State)
			return api.Explain(api.CodeNoMessage, "", reason, api.Advise("%s shows its outcome", api.Command("outbox result")), err)
		case job.ID != id:
			return api.Explain(api.CodeNoMessage, "", what+": the message no longer exists", api.Advise("it is now %s", job.ID), err)
		}
	}
	return boxFault(ctx, what, id.String(), err)
}

func explainBox(ctx context.Context, id string, err error) (code api.Code, why string, next api.Advice) {
	var (
		name    *codec.NameError
		limit   *codec.LimitError
		full    *outbox.FullError
		reused  *outbox.KeyError
		damaged *outbox.DamagedError
		store   *outbox.StoreError

		local    *wiring.LocalJobError
		draining *wiring.DrainingError
		disabled interface{ Remedy() string }
	)
	code, why, next = api.CodeInternal, err.Error(), api.Advise("see the agent's log for details")
	switch {
	case errors.Is(err, outbox.ErrNotFound):
		code, why, next = api.CodeNoMessage, "there is no such message", api.Advise("it may have been delivered (%s lists the remaining messages)", api.Command("outbox ls"))
	case errors.As(err, &store) && errors.As(err, &disabled):
		code, why, next = api.CodeStorage, "the outbox is disabled: "+store.Error(), api.Advise("%s", disabled.Remedy())
	case errors.As(err, &name):
		code, why, next = api.CodeUsage, name.Error(), api.Advise("see %s", api.Command("send --help"))
	case errors.Is(err, outbox.ErrReservedTopic):
		code, why, next = api.CodeUsage, "topics that begin with '$' are reserved", api.Advise("choose another %s", api.OptionTopic)
	case errors.As(err, &limit):
		code, why, next = api.CodeTooLarge, fmt.Sprintf("the %s is %d bytes, and the limit is %d", limit.What, limit.Size, limit.Limit), api.Advise("send a smaller message, or split it")
		if limit.What == "key" {
			next = api.Advise("choose a shorter %s", api.OptionKey)
		}
	case errors.As(err, &reused):
		code, why, next = api.CodeKeyReused, reused.Error(), api.Advise("use a unique key for each message")
	case errors.As(err, &full):
		code, why, next = api.CodeBusy, full.Error(), adviseOnFull(full)
	case errors.As(err, &local) && local.Servers == "":
		code, why, next = api.CodeUnreachable, local.Reason(), api.Advise("check its seeds with %s, or restart it with --outbox-at %s to store group jobs on its disk", api.Command("info"), replication.Local)
	case errors.As(err, &local):
		code, why, next = api.CodeNoOutbox, local.Reason(), api.Advise("restart it with the same --outbox-at as %s, or with --outbox-at %s to store group jobs on its disk", local.Servers, replication.Local)
	case errors.Is(err, outbox.ErrDiskFull):
		code, why, next = api.CodeDiskFull, "the disk is full"+atPath(err), api.Advise("free some disk space and try again (messages that are already stored are safe)")
	case errors.As(err, &draining):
		code, why, next = api.CodeUnreachable, draining.Error(), api.Advise("store the message on a node that uses another outbox")
	case errors.Is(err, outbox.ErrClosed):
		code, why, next = api.CodeUnreachable, "this agent is shutting down", api.Advise("restart it with %s", api.Command("agent"))
	case errors.As(err, &damaged):
		code, why, next = api.CodeStorage, damaged.Error(), api.Advise("remove it with %s, or restart the outbox's agent if that fails", api.Command("outbox rm"))
		if id == "" && errors.As(err, &store) {
			next = api.Advise("restart the outbox's agent, which then repairs the file or reports how to replace it")
		} else if id == "" {
			// Do not advise a restart, which cannot repair a single damaged record such as an idempotency key.
			next = api.Advise("see the agent's log for details")
		}
	case errors.As(err, &store):
		code, why, next = api.CodeStorage, store.Error(), api.Advise("check the disk and the agent's log")
	case errors.Is(err, context.DeadlineExceeded), errors.Is(ctx.Err(), context.DeadlineExceeded):
		code, why, next = api.CodeTimeout, "the disk write did not finish in time", api.Advise("try a longer %s", api.OptionTimeout)
	case errors.Is(err, context.Canceled):
		code, why, next = api.CodeCanceled, "interrupted", api.Advise("retry if it is still needed")
	}
	return code, why, next
}

func adviseOnFull(full *outbox.FullError) api.Advice {
	switch full.What {
	case "keys":
		return api.Advise("try again when older keys have expired, or send without %s", api.OptionKey)
	case "results":
		return api.Advise("fetch them with %s, shorten the --keep-results of the outbox's agent, or send without %s", api.Command("outbox result"), api.OptionResult)
	}
	const removeAll = api.CommandsOnly(`. To remove all dead letters of a receiver, run: parley outbox ls --dead --node RECEIVER --json | jq -r '.id|@sh' | xargs -r parley outbox rm`)
	return api.Advise("retry or remove any dead letters that %s lists, or let the waiting messages be delivered%s", api.Command("outbox ls --dead"), removeAll)
}

func atPath(err error) string {
	if store, ok := errors.AsType[*outbox.StoreError](err); ok {
		return " at " + store.Path
	}
	return ""
}

// boxStartFault explains why the agent could not start with its data directory. An existing but unusable file does
// not prevent the start; it only disables its store.
func boxStartFault(what string, part parley.Part, box error) *api.Fault {
	var store *outbox.StoreError
	code, why, next := api.CodeStorage, box.Error(), "check the --data-dir directory"
	switch {
	case errors.Is(box, outbox.ErrInUse):
		code, why, next = api.CodeUsage, "another process is using its "+string(part)+atPath(box), "give each agent a separate --data-dir"
	case errors.Is(box, outbox.ErrOtherNode):
		code, why, next = api.CodeUsage, box.Error(), "start it with that --name, or give it another --data-dir"
	case errors.Is(box, outbox.ErrDiskFull):
		code, why, next = api.CodeDiskFull, "there is no disk space for its "+string(part)+atPath(box), "free some disk space"
	case errors.As(box, &store):
		code, why = api.CodeUsage, fmt.Sprintf("its %s could not be opened: %v", part, store)
	}
	return api.NewFault(code, "", what+why+"; "+next, box)
}
