package cli

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func listenCommand() *command.Command {
	return &command.Command{
		Name: "listen", Category: "Messages", ArgumentFlag: "topic",
		Summary: "print or handle the messages that are sent to this node",
		Description: `Receives the messages that send, request, push and broadcast address to this node or its
groups. For published messages, use "parley subscribe".

Without --topic, the listener receives all topics. "orders.*" matches every topic that
begins with "orders.". A * before the end matches one dot-separated part: "orders.*.new".

By default the listener prints each message, which then counts as handled unless the topic has
a handler (even one that is down) or you pass --watch. Without --topic, printing never handles
a stored message, or one for a group that is not in --group. --raw prints only the body. --json
prints it as "body", or as "body_base64" if it is not text.

With --exec, COMMAND runs for each message, with the body on standard input. Its standard
output is the reply. A nonzero exit code is logged and returned to the sender as an error,
with the end of standard error. Listeners of the same topic share its messages. COMMAND
gets these variables:

   PARLEY_FROM         the sending node
   PARLEY_PROVEN       "yes" if a certificate authenticates PARLEY_FROM
   PARLEY_REMOTE       the sender's address
   PARLEY_TO           the group that the message was sent to, if any
   PARLEY_TOPIC        the topic
   PARLEY_KIND         push, send, request, broadcast or outbox
   PARLEY_ID           the message ID, which is the same on redelivery
   PARLEY_JOB_ID       for a stored message: the ID that "parley outbox" takes
   PARLEY_ATTEMPT      for a stored message: 1, plus 1 for each earlier start
   PARLEY_HEADER_NAME  each header, such as PARLEY_HEADER_TRACEPARENT

With --worker, COMMAND keeps running. It reads one message per line, in the format of --json,
and replies with one flushed line. Its other output is logged.

   {"id":ID,"body":"the reply"}  or "body_base64"; ID is the message's ID
   {"id":ID,"error":"why"}

A worker gets messages once it starts reading. It is restarted if it exits, or if it has not
replied within --grace after the sender gave up.

With --group workers, the node is a member of @workers while the listener runs, and gets the
group's messages only while fewer than --parallel commands are running.

Stored messages arrive at least once, and those for this node's name arrive in each sender's
order, one at a time. They are redelivered after a failure or crash, and become dead letters
if they keep failing. For a job sent with --result, the reply is the result. Two exit codes
are special:

   75  retry later, without counting a failure; to set the delay, end the
       output with a line such as delay=30s
   65  do not retry; the message becomes a dead letter immediately

A worker replies with "exit":75 (and optionally "delay":"30s") or "exit":65 instead.

A command gets SIGTERM, and SIGKILL five seconds later, when its sender gives up, after
--timeout, when the agent dies, or on an interrupt. If the listener is killed with SIGKILL,
the command (but not its children) is killed only on Linux. On SIGTERM, the listener stops
accepting messages and has --grace to finish the ones it has received. If the agent
restarts, the listener reconnects.

Plain messages from nanomsg and NNG programs ("parley help addr") have an empty topic and
come from plain@ADDRESS. Only a command can answer their requests, and they get no reply if
it fails.`,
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
	f.List(&o.groups, "group", "enter `GROUP` and also handle its messages; repeatable").Alias("g").Complete(o.enteredGroups)
	f.String(&o.exec, "exec", "run the shell `COMMAND` for each message, and reply with its output").SuggestFor(execGuesses...).Alias("e").Verbatim().NotEmpty()
	f.String(&o.worker, "worker", "handle messages with the long-running shell `COMMAND`, which reads and writes JSON lines").Verbatim().NotEmpty()
	f.Int(&o.parallel, "parallel", "run up to `N` commands concurrently (default: 4, or 1 with --worker)").Alias("p").Source(&o.parallelFrom)
	o.timeoutFlag(f)
	f.Int(&o.count, "count", "exit after `N` messages; 0: no limit").Alias("c")
	f.Duration(&o.grace, "grace", "after SIGTERM, allow `TIME` to finish the accepted messages").Default(defaultGrace)
	f.Bool(&o.watch, "watch", "only show messages, without counting them as handled")
	o.followOptions.Flags(f)
}

func (o *listenOptions) enteredGroups(ctx context.Context, c *command.Invocation) []string {
	cluster := clusterOptions{AgentOptions: o.AgentOptions}
	return cluster.fromMembers(ctx, c, func(m api.Member) (all []string) {
		m.Tags = nil // tag groups cannot be entered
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
	if o.hasTimeoutWithoutCommand() {
		return usage(`--timeout applies only to the command of --exec or --worker; to stop listening after a while, use "timeout 5s parley listen"`)
	}
	spec.Watch = o.watch
	if spec.Watch && (spec.Line != "" || len(spec.Groups) > 0) {
		return usage("--watch cannot be combined with --exec, --worker or --group, because a watcher does not handle messages")
	}
	return o.follow(ctx, c, spec, func(agent string) {
		c.Notice("listening at %s to %s", agent, spec.Scope)
	})
}
