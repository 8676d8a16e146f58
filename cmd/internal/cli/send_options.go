package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// messageOptions are the flags of the commands that send to a receiver. Each command declares only the flags that it
// supports.
type messageOptions struct {
	clusterOptions
	to      api.SendOptions
	file    string
	headers []string
	json    bool
	lines   linesOptions

	ownerFrom, ttlFrom command.Source
}

func (o *messageOptions) topicFlag(f *command.Flags) {
	f.String(&o.to.Topic, "topic", "`TOPIC` of the message").Alias("t").Default("default")
}

func (o *messageOptions) fileFlag(f *command.Flags) {
	f.String(&o.file, "file", "read the body from `FILE`, or from standard input for -").Alias("f").NotEmpty()
}

func (o *messageOptions) headerFlag(f *command.Flags) {
	f.List(&o.headers, "header", "add the header `NAME=VALUE`, such as a traceparent; up to 16 headers and 8 KiB in total").Alias("H").KeepSpace()
}

func (o *messageOptions) ttlFlag(f *command.Flags) {
	f.Duration(&o.to.TTL, "ttl", "expire the message if it is not handled within `TIME` (default: no limit)").Source(&o.ttlFrom).NotEmpty()
}

func (o *messageOptions) keyFlag(f *command.Flags) {
	f.String(&o.to.Key, "idempotency-key", "deduplicate by `KEY`: a repeat within ten minutes is not handled again, unless both nodes have restarted").NotEmpty()
}

func (o *messageOptions) idempotentFlag(f *command.Flags) {
	f.Bool(&o.to.Idempotent, "idempotent", "the message is safe to handle twice: if the outcome is UNKNOWN, resend it to another member or to the restarted node").Dangerous().
		Alias("may-repeat")
}

func (o *messageOptions) ownerFlag(f *command.Flags) {
	f.String(&o.to.Owner, "owner", "with @GROUP: route all messages with this `KEY` to the same member, instead of to any free one").Source(&o.ownerFrom).NotEmpty()
}

func (o *messageOptions) waitFlag(f *command.Flags) {
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent, the receiver and its listener").Alias("w")
}

// target returns the validated send options for the node or group in the first argument. op is passed to
// api.SendOptions.CheckOptions.
func (o *messageOptions) target(c *command.Invocation, op string) (api.SendOptions, error) {
	if err := cmp.Or(checkReceiver(c.Arg(0)), o.lines.check()); err != nil {
		return o.to, err
	}
	to, err := o.options(c.Arg(0))
	if err != nil {
		return to, err
	}
	if op == api.KindOutbox && len(o.Join) > 0 {
		return to, usage("--outbox cannot be combined with --join, because only a running agent stores messages; start one with --data-dir")
	}
	return to, to.CheckOptions(op)
}

// options returns the send options for receiver. It validates each flag, but not their combination.
func (o *messageOptions) options(receiver string) (api.SendOptions, error) {
	to := o.to
	to.Node, to.Wait = receiver, o.wait
	if err := cmp.Or(checkTopicFlag(to.Topic), acceptFlag(api.OptionTTL, o.ttlFrom, &to)); err != nil {
		return to, err
	}
	if to.Key != "" && len(o.Join) > 0 {
		return to, usage("--idempotency-key cannot be combined with --join, because keys are scoped to the sending node and each --join creates a new one")
	}
	if err := valid.Key(to.Key); err != nil {
		return to, usage("--idempotency-key: %v", err)
	}
	return to, nil
}

func acceptFlag(option api.Option, from command.Source, to *api.SendOptions) error {
	if !from.Given() {
		return nil
	}
	if err := option.Accept(to, api.InFlag); err != nil {
		return usage("--%v", err)
	}
	return nil
}

func checkReceiver(name string) error {
	if err := valid.Target(name); err != nil {
		return usage(`%s is not a valid node or group name: %v; "parley members" lists the nodes`, quote(name), err)
	}
	return nil
}

func checkTopicFlag(topic string) error {
	if err := codec.ValidTopic(topic); err != nil {
		return usage("--topic: %v", err)
	}
	return nil
}

// message builds a message from the flags and the body. bodyAt is the position of the BODY argument.
func (o *messageOptions) message(c *command.Invocation, kind string, to api.SendOptions, bodyAt int) (api.Delivery, error) {
	d, err := o.emptyMessage(kind, to)
	if err != nil {
		return d, err
	}
	d.Body, err = messageBody(c, bodyAt, o.file)
	return d, err
}

func (o *messageOptions) emptyMessage(kind string, to api.SendOptions) (api.Delivery, error) {
	var lines []string
	for _, line := range o.headers {
		// Trim leading blanks from the name, and line endings from the value, which may come from a CRLF file.
		lines = append(lines, strings.TrimRight(strings.TrimLeft(line, " \t"), "\r\n"))
	}
	headers, err := api.ParseHeaders(lines)
	if err != nil {
		return api.Delivery{}, usage("--header: %v", err)
	}
	return api.Delivery{Kind: kind, SendOptions: to, Headers: headers}, nil
}

func messageBody(c *command.Invocation, at int, file string) ([]byte, error) {
	arg, given := c.Arg(at), len(c.Args) > at
	if file != "" {
		if given {
			return nil, usage("BODY cannot be combined with --file; use only one of them")
		}
		if file == "-" {
			return readBody("standard input", c.Stdin)
		}
		f, err := os.Open(file)
		if err != nil {
			return nil, usage("cannot read the body: %v", err)
		}
		defer f.Close()
		return readBody(file, f)
	}
	if given && arg != "-" {
		return checkSize([]byte(arg))
	}
	if !given && !c.HasInput() {
		return nil, usage("missing BODY; pass it as an argument, with --file, or on standard input")
	}
	b, err := readBody("standard input", c.Stdin)
	if err == nil && len(b) == 0 && !given {
		return nil, usage(`standard input is empty; to send an empty body, pass the argument "" (or - to accept empty input)`)
	}
	return b, err
}

func readBody(what string, r io.Reader) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, api.MaxMessage+1))
	if err != nil {
		return nil, usage("cannot read the body from %s: %v", what, err)
	}
	if len(b) <= api.MaxMessage {
		return b, nil
	}
	size := fmt.Sprintf("more than %d bytes", api.MaxMessage)
	if f, ok := r.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			size = fmt.Sprintf("%d bytes", info.Size())
		}
	}
	return nil, api.TooLarge("the body from "+what, size)
}

func checkSize(b []byte) ([]byte, error) {
	if len(b) > api.MaxMessage {
		return nil, api.TooLarge("the body", fmt.Sprintf("%d bytes", len(b)))
	}
	return b, nil
}
