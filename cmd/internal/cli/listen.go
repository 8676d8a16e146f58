package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

func listenCommand() *command.Command {
	return &command.Command{
		Name: "listen", Category: "Messages", ArgumentFlag: "topic",
		Summary: "print or answer the messages that are sent to this node",
		Description: `A listener gets what "parley send", request, push and broadcast address to its node or
group. It does not get what is published: use "parley subscribe" for that.

A listener prints each message of its topics, and a printed message counts as handled.
It does not count with --watch, nor where the topic has a handler, even one that is down.
Without --topic a listener gets all topics; "orders.*" means all that begin with "orders.".
A star before the end stands for one part between dots: "orders.*.new".

With --exec, the listeners of a topic share its messages and run COMMAND for each. The
body is the command's standard input, and its standard output is the reply. An exit
code other than 0 is an error at the sender, with the end of the command's standard
error. All of that is logged.

   PARLEY_FROM    the sending node
   PARLEY_PROVEN  "yes" if a certificate proves PARLEY_FROM
   PARLEY_REMOTE  the sender's address
   PARLEY_TO      the group that the message was sent to, if any
   PARLEY_TOPIC   the topic
   PARLEY_KIND    push, send, request, broadcast or outbox
   PARLEY_ID      the same for each repeat of a message
   PARLEY_ATTEMPT  of a stored message: 1, and one more after each failure
   PARLEY_HEADER_NAME  each header: PARLEY_HEADER_TRACEPARENT

With --worker, COMMAND keeps running. It reads one message at a time, a line as --json
prints it, and answers with one flushed line:

   {"id":ID,"body":"the reply"}  or "body_base64"; ID is that of the message
   {"id":ID,"error":"why"}

A worker gets messages once it reads its input, however long its start takes. Its other
output is logged. It is restarted when it ends, and when it still has not answered after
its sender gave up and the time of --grace has passed. --parallel starts several workers.

With --group workers, the node is a member of @workers while the listener runs. It gets
a message of the group only when fewer than --parallel commands run.

When the agent stops, the listener waits for it and attaches again. After SIGTERM it
accepts no further messages. It has the time of --grace for its running commands and for
the pushes that its node has received; an error counts those that are left.

A command is stopped when its sender gives up, after --timeout, when the agent dies, and
at an interrupt: it gets SIGTERM, and SIGKILL five seconds later. After kill -9 of the
listener only Linux kills the command, and not the command's children.

The messages of one sender's outbox come in order, one at a time. A message comes again if
the command fails, or if the listener or the agent dies before acknowledging it. When it
keeps failing, its sender sets it aside ("parley outbox ls"). Exit code 75 means "not now":
the message comes again, and no failure is counted. Exit code 65 means "never": it is set
aside at once. A worker says the same with "exit":75 or "exit":65.

To say for how long, end the output with a line such as delay=30s before exit code 75; a worker
adds "delay":"30s". The reply to a job of "parley send --outbox --result" is its result.

Plain messages of nanomsg and NNG programs ("parley help addr") have the empty topic and are shown
as from plain@ADDRESS. Only a command answers their requests. Their protocol has no error reply, so
a failed command leaves such a request unanswered.

A line shows the first 256 bytes of a body. --json has all of it, as "body", or as
"body_base64" when it is not text. --raw prints the whole body and nothing else.`,
		Examples: `
$ parley listen # until Ctrl-C
$ parley listen --topic 'orders.*' --topic alerts --json # until Ctrl-C
$ parley listen --topic log --raw >> all.log &
$ parley listen --topic time --exec date &
$ parley listen --topic shout --exec 'tr a-z A-Z' &
$ parley listen --group workers --parallel 2 --topic hash --exec sha256sum &
$ parley listen --topic size --worker 'jq -c --unbuffered "{id, body: .size}"' &
$ parley listen --watch --json | jq -r .body # until Ctrl-C`,
		Options: command.New[listenOptions],
	}
}

type listenOptions struct {
	followOptions
	watch bool
}

func (o *listenOptions) Flags(f *command.Flags) {
	f.List(&o.topics, "topic", "`TOPIC` or pattern to listen to; repeatable").Alias("t")
	f.List(&o.groups, "group", "enter this `GROUP` and handle its messages too; repeatable").Alias("g").Complete(o.enteredGroups)
	f.String(&o.exec, "exec", "answer with the output of this shell `COMMAND`").Alias("e").Verbatim()
	f.String(&o.worker, "worker", "answer through this long-lived shell `COMMAND`, which reads and writes lines of JSON").Verbatim()
	f.Int(&o.parallel, "parallel", "run up to `N` commands at a time (default: 4, and 1 with --worker)").Alias("p").Source(&o.parallelFrom)
	o.timeoutFlag(f)
	f.Int(&o.count, "count", "end after `N` messages; 0: never").Alias("c")
	f.Duration(&o.grace, "grace", "after SIGTERM, finish the accepted messages within this `TIME`").Default(defaultGrace)
	f.Bool(&o.watch, "watch", "only show messages: they do not count as handled")
	o.followOptions.Flags(f)
}

// enteredGroups completes the name of a group that a node can enter.
func (o *listenOptions) enteredGroups(ctx context.Context, c *command.Invocation) []string {
	cluster := clusterOptions{localOptions: localOptions{AgentOptions: o.AgentOptions}}
	return cluster.fromMembers(ctx, c, func(m api.Member) (all []string) {
		m.Tags = nil // they cannot be entered
		for _, group := range groupsOf(m) {
			all = append(all, group[1:])
		}
		return all
	})
}

func (o *listenOptions) Run(ctx context.Context, c *command.Invocation) error {
	spec, err := o.spec()
	if err != nil {
		return usage("--%v", err)
	}
	if o.limitsNoCommand() {
		return usage(`--timeout limits the command of --exec or --worker, and there is none; to end after a time write "timeout 5s parley listen"`)
	}
	spec.Watch = o.watch
	if spec.Watch && (spec.Line != "" || len(spec.Groups) > 0) {
		return usage("--watch and --exec, --worker or --group do not go together: a watcher handles no messages")
	}
	return o.follow(ctx, c, spec, func(agent string) {
		c.Say("listening at %s to %s", agent, spec.Scope)
	})
}
