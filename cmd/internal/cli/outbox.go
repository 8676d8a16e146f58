package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/outbox"
)

// retryAllExample uses xargs, because the IDs may exceed the system's limit on arguments. With -s, jq reads the
// whole listing first, so that a job that fails again is not listed twice.
const retryAllExample = `$ parley outbox ls --dead --json | jq -rs '.[]|select(.maybe_handled|not).id|@sh' | xargs -r parley outbox retry`

func outboxCommand() *command.Command {
	ids := "\n" + `"parley send --outbox" and "parley outbox ls" print the IDs.`
	manyIDs := ids + " --timeout applies to each ID."
	return &command.Command{
		Name: "outbox", Category: "Messages",
		Summary: "manage the durable messages stored by send --outbox",
		Description: `The outbox is a durable queue that stores each message of "parley send --outbox" until its
receiver has handled it. Each node gets its messages in order, so a message without a
listener blocks later ones until you start a listener or remove the message. Messages for a
group are unordered: each goes to a free member, and fails over to another if that member is
down for a minute. With the agent's --outbox-at, group messages are in an outbox that all
agents share.

A message becomes a dead letter if it expires, is damaged on disk, or keeps failing for ten
minutes (an hour for a group; see the agent's --retry-for and --group-retry-for). The queue
then continues, and the dead letter is listed until you remove or retry it. A dead letter in
the state "unknown" got no response, so it may have been handled.

Without a subcommand or flag, an outbox of more than 100 messages is summarized per receiver.`,
		Examples: `
$ parley outbox
$ parley outbox ls --node node2 --json
$ parley outbox show node2/17 > body
$ parley outbox rm node2/17
` + retryAllExample,
		Options: command.New[outboxOptions],
		Subcommands: []*command.Command{
			{
				Name: "ls", Summary: "list waiting messages and dead letters", ArgumentFlag: "node",
				Description: `Lists messages by receiver and number. ATTEMPTS counts handler failures. WHY shows the last
error, the group member that has the message, or the earlier message that blocks it.

STATE is running while a handler has the message; in JSON, its state is waiting and
running_since is set. A job that is not due yet is delayed. --timeout limits each wait for
the agent, not the whole listing.`,
				Examples: `
$ parley outbox ls
$ parley outbox ls --node node2
$ parley outbox ls --dead --json | jq -r .id`,
				Options: command.New[outboxListOptions],
			},
			{
				Name: "show", Summary: "print the body of a message", Args: "ID", MinArgs: 1, MaxArgs: 1,
				Description: `Writes the exact bytes of the body to standard output. With --json, prints all details of
the message.` + ids,
				Examples: `
$ parley outbox show node2/17 > body
$ parley outbox show node2/17 --json`,
				Options: command.New[outboxShowOptions],
			},
			outboxResultCommand(),
			{
				Name: "rm", Dangerous: true, Summary: "remove messages", Args: "ID...", MinArgs: 1, MaxArgs: command.Many,
				Description: `A removed message is not delivered, unless it is already in flight. If its handler is
running, the receiver stops the handler, and the output reports that.` + manyIDs,
				Examples: `
$ parley outbox rm node2/17
$ parley outbox rm node2/17 node2/18
$ parley outbox ls --dead --node node2 --json | jq -r '.id|@sh' | xargs -r parley outbox rm`,
				Options: command.New[outboxRemoveOptions],
			},
			{
				Name: "retry", Summary: "retry messages", Args: "ID...", MinArgs: 1, MaxArgs: command.Many,
				Description: `A dead letter moves to the end of its queue with its full time to live. It gets a new ID
unless it is in a shared outbox or was sent with --result, --delay, --at or --attempts. A waiting
or delayed message is tried immediately. An unknown or damaged message may already have been
handled, so check with its receiver first.` + manyIDs,
				Examples: `
$ parley outbox retry node2/17
` + retryAllExample,
				Options: command.New[outboxRetryOptions],
			},
			outboxRecoverCommand(),
		},
	}
}

type outboxIDOptions struct {
	localOptions
	json bool
}

func (o *outboxIDOptions) Flags(f *command.Flags) {
	f.JSON(&o.json)
	o.localOptions.Flags(f)
	f.CompleteArgs(o.completeIDs)
}

type outboxShowOptions struct{ outboxIDOptions }

func (o *outboxShowOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := checkMessageIDs(c.Args); err != nil {
		return err
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		e, err := a.OutboxShow(ctx, c.Arg(0))
		if err != nil {
			return err
		}
		if o.json {
			shown := struct {
				api.OutboxEntry
				Content []byte  `json:"content,omitempty"` // hides the embedded field
				Body    *string `json:"body,omitempty"`
				Base64  *string `json:"body_base64,omitempty"`
			}{OutboxEntry: e}
			shown.Body, shown.Base64 = api.BodyText(e.Content)
			return c.PrintJSON(shown)
		}
		if e.RunningSince != nil {
			c.Notice("%s is running: %s", e.ID, runningText(&e))
		}
		if e.State == api.StateDelayed {
			c.Notice("%s is delayed: it %s", e.ID, display.Line(delayedText(&e)))
		}
		return c.PrintBody(e.Content)
	})
}

type outboxRemoveOptions struct{ outboxIDOptions }

func (o *outboxRemoveOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.eachMessage(ctx, c, messageAction{done: "removed", do: removeMessage})
}

// needsJobRoute reports whether a call to the outbox API was forbidden. Users in the socket's group must use the job
// API instead, which reveals less about a message.
func needsJobRoute(err error) bool { return err != nil && faultOf(err).Code == api.CodeForbidden }

func removeMessage(ctx context.Context, a *admin.Client, id string) (any, string, error) {
	e, err := a.OutboxRemove(ctx, id)
	if !needsJobRoute(err) {
		return e, removedText(id, &e), err
	}
	job, err := a.JobState(ctx, api.JobCall{ID: id, Action: api.JobCancel})
	switch {
	case err != nil:
		return nil, "", err
	case job.State != api.StateCancelled:
		return nil, "", api.NewFault(api.CodeNoMessage, "", sprintf("%s was not removed, because it has already finished (%s)", display.Word(id), job.State), nil)
	case job.MaybeHandled:
		return job, "removed " + id + "; its handler may have done all or part of the work", nil
	}
	return job, "removed " + id, nil
}

func removedText(id string, e *api.OutboxEntry) string {
	text, node := "removed "+id, cmp.Or(e.Member, e.Node)
	switch {
	case e.Cancelled:
		return text + " and canceled its handler at " + node + ", which may have done part of the work"
	case e.RunningSince != nil:
		return text + "; its handler could not be canceled, so " + node + " may still handle it"
	case (e.State == api.StateWaiting || e.State == api.StateDelayed) && e.MaybeHandled:
		return text + "; " + e.Node + " may have handled it"
	}
	return text
}

type outboxRetryOptions struct{ outboxIDOptions }

func (o *outboxRetryOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.eachMessage(ctx, c, messageAction{done: "tried again", requeues: true, do: retryMessage})
}

func retryMessage(ctx context.Context, a *admin.Client, id string) (any, string, error) {
	now, err := a.OutboxRetry(ctx, id)
	if needsJobRoute(err) {
		var job api.Job
		job, err = a.JobState(ctx, api.JobCall{ID: id, Action: api.JobRetry})
		now = job.ID
	}
	text := "trying " + id + " again"
	if now != id {
		text += ", as " + now
	}
	return struct {
		ID  string `json:"id"`
		Was string `json:"was"`
	}{now, id}, text, err
}

func checkMessageIDs(ids []string) error {
	for _, id := range ids {
		if _, err := outbox.ParseID(id); err != nil {
			return usage(`%s is not a message ID; use NODE/NUMBER, such as node2/17, as listed by "parley outbox ls"`, quote(id))
		}
	}
	return nil
}

func outboxText(o api.OutboxInfo) string {
	var parts []string
	if o.Waiting > 0 {
		parts = append(parts, sprintf("%s for %s", counted(int(o.Waiting), "message"), counted(int(o.Receivers), "node")))
	}
	if o.Delayed > 0 {
		parts = append(parts, counted(int(o.Delayed), "delayed job"))
	}
	if o.SetAside > 0 {
		parts = append(parts, counted(int(o.SetAside), "dead letter"))
	}
	text := "empty"
	if parts != nil {
		text = sprintf("%s, %d bytes of %d", strings.Join(parts, " and "), o.Bytes, o.Limit)
	}
	if o.Results > 0 {
		text += sprintf("; %s kept in %d bytes", counted(int(o.Results), "finished job"), o.ResultBytes)
	}
	return text
}

const maxCompleted = 200

func (o *outboxIDOptions) completeIDs(ctx context.Context, c *command.Invocation) []string {
	return o.fromAgent(ctx, c, func(a *admin.Client) (ids []string) {
		for e, err := range a.OutboxList(ctx, "", false) {
			if err != nil || len(ids) == maxCompleted {
				break
			}
			ids = append(ids, e.ID)
		}
		return ids
	})
}
