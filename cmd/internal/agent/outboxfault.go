package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
)

func (a *Agent) noOutbox(outcome string) *api.Fault {
	said := ""
	if outcome != "" {
		said = " (" + outcome + ")"
	}
	return api.NewFault(api.CodeNoOutbox, outcome, fmt.Sprintf(
		"the agent %s keeps no outbox%s: it was started without --data-dir DIRECTORY", display.Word(a.Cluster.Name()), said), nil)
}

// putFault explains why a message was not stored.
func putFault(ctx context.Context, to api.Target, err error) *api.Fault {
	outcome, state := api.NotDelivered, "is not in the outbox"
	if errors.Is(err, outbox.ErrUncertain) {
		outcome, state = api.Unknown, "may or may not be in the outbox"
	}
	code, why, next := explainBox(ctx, "", err)
	if outcome == api.Unknown {
		next = api.Advise("%s; with the same %s it can be sent again and is stored once", next, api.OptionKey)
	}
	return api.Explain(code, outcome, fmt.Sprintf("the message for %s %s (%s): %s", display.Word(to.Node), state, outcome, why), next, err)
}

// boxFault explains an error of the outbox about the message id. what begins its sentence.
func boxFault(ctx context.Context, what, id string, err error) *api.Fault {
	code, why, next := explainBox(ctx, id, err)
	return api.Explain(code, "", what+": "+why, next, err)
}

// messageFault is boxFault for one message. It says what has become of one that is gone.
func (a *Agent) messageFault(ctx context.Context, what string, id outbox.ID, err error) *api.Fault {
	what = id.String() + " " + what
	if errors.Is(err, outbox.ErrNotFound) {
		switch job, unknown := a.parts.Outbox.Job(id); {
		case unknown != nil:
		case job.State == outbox.JobDone, job.State == outbox.JobCancelled:
			reason := fmt.Sprintf("%s: there is no such message any more, since it is %s", what, job.State)
			return api.Explain(api.CodeNoMessage, "", reason, api.Advise("%s shows how it ended", api.Command("outbox result")), err)
		case job.ID != id:
			return api.Explain(api.CodeNoMessage, "", what+": there is no such message any more", api.Advise("it is now %s", job.ID), err)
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

		disabled interface{ Remedy() string }
	)
	code, why, next = api.CodeInternal, err.Error(), api.Advise("the agent's log may tell more")
	switch {
	case errors.Is(err, outbox.ErrNotFound):
		code, why, next = api.CodeNoMessage, "there is no such message", api.Advise("%s lists the messages; it may have been delivered", api.Command("outbox ls"))
	case errors.As(err, &store) && errors.As(err, &disabled):
		code, why, next = api.CodeStorage, "the outbox is disabled: "+store.Error(), api.Advise("%s", disabled.Remedy())
	case errors.As(err, &name):
		code, why, next = api.CodeUsage, name.Error(), api.Advise("see %s", api.Command("send --help"))
	case errors.Is(err, outbox.ErrReservedTopic):
		code, why, next = api.CodeUsage, "topics that begin with '$' are reserved", api.Advise("choose another %s", api.OptionTopic)
	case errors.As(err, &limit):
		code, why, next = api.CodeTooLarge, fmt.Sprintf("the %s has %d bytes and the limit is %d", limit.What, limit.Size, limit.Limit), api.Advise("send less, or in parts")
		if limit.What == "key" {
			next = api.Advise("choose a shorter %s", api.OptionKey)
		}
	case errors.As(err, &reused):
		code, why, next = api.CodeKeyReused, reused.Error(), api.Advise("give each message a key of its own")
	case errors.As(err, &full):
		code, why, next = api.CodeBusy, full.Error(), api.Advise("%s lists its contents; it empties as messages are delivered, and %s removes them", api.Command("outbox ls"), api.Command("outbox rm"))
	case errors.Is(err, outbox.ErrDiskFull):
		code, why, next = api.CodeDiskFull, "the disk is full"+where(err), api.Advise("make room there and try again; what was stored before is not lost")
	case errors.Is(err, outbox.ErrClosed):
		code, why, next = api.CodeUnreachable, "this agent is stopping", api.Advise("%s starts it again", api.Command("agent"))
	case errors.As(err, &damaged):
		code, why, next = api.CodeStorage, damaged.Error(), api.Advise("%s removes it", api.Command("outbox rm"))
		if id == "" {
			next = api.Advise("the agent's log tells more")
		}
	case errors.As(err, &store):
		code, why, next = api.CodeStorage, store.Error(), api.Advise("look at the disk and at the agent's log")
	case errors.Is(err, context.DeadlineExceeded), errors.Is(ctx.Err(), context.DeadlineExceeded):
		code, why, next = api.CodeTimeout, "the disk did not finish in time", api.Advise("it may need a longer %s", api.OptionTimeout)
	case errors.Is(err, context.Canceled):
		code, why, next = api.CodeCanceled, "interrupted", api.Advise("repeat it if it is still wanted")
	}
	return code, why, next
}

// where names the file of a *outbox.StoreError.
func where(err error) string {
	var store *outbox.StoreError
	if errors.As(err, &store) {
		return " at " + store.Path
	}
	return ""
}

// boxStartFault explains why the agent could not start with its data directory. An existing file that is unusable
// does not get here: it only disables its store.
func boxStartFault(what string, part parley.Part, box error) *api.Fault {
	var store *outbox.StoreError
	code, why, next := api.CodeStorage, box.Error(), "look at the directory of --data-dir"
	switch {
	case errors.Is(box, outbox.ErrInUse):
		code, why, next = api.CodeUsage, "another process uses its "+string(part)+where(box), "give each agent a --data-dir of its own"
	case errors.Is(box, outbox.ErrOtherNode):
		code, why, next = api.CodeUsage, box.Error(), "start it with that --name, or give it another --data-dir"
	case errors.Is(box, outbox.ErrDiskFull):
		code, why, next = api.CodeDiskFull, "there is no room for its "+string(part)+where(box), "make room there"
	case errors.As(box, &store):
		code, why = api.CodeUsage, fmt.Sprintf("its %s could not be opened: %v", part, store)
	}
	return api.NewFault(code, "", what+why+"; "+next, box)
}
