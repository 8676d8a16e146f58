package cli

import (
	"context"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

func outboxFlag() cli.Flag {
	return boolean("outbox", "o", "store the message on the local agent's disk until the node has handled it")
}

// onceFlags are those of a message that somebody handles.
func onceFlags() []cli.Flag {
	return []cli.Flag{
		period("ttl", "", "do not handle the message later than this `TIME` from now (default: no limit)", 0),
		text("idempotency-key", "", "send at most once per `KEY`; the receiver ignores recent repeats until it restarts", ""),
	}
}

// checkOnce reads the flags of onceFlags and outboxFlag.
func (c *call) checkOnce(to *api.Target) error {
	to.TTL, to.Key = c.Duration("ttl"), c.String("idempotency-key")
	to.Force, to.Once = c.Bool("force"), c.Bool("once")
	stored := c.Bool("outbox")
	switch {
	case to.TTL < 0 || c.from["ttl"] > fromDefault && to.TTL == 0:
		return usage("--ttl is %v; it must be positive", to.TTL)
	case to.Key != "" && len(c.StringSlice("join")) > 0:
		return usage("--idempotency-key and --join do not go together: keys belong to the sending node, and each --join is a new node")
	case codec.ValidKey(to.Key) != nil:
		return usage("--idempotency-key: %v", codec.ValidKey(to.Key))
	case to.Once && (!stored || !codec.IsGroup(to.Node) || to.Idempotent):
		return usage("--once needs --outbox and a group such as @workers, and excludes --idempotent")
	case stored && to.Owner != "":
		return usage("--outbox and --owner do not go together: a stored message goes to any free member; name a node instead")
	case stored && len(c.StringSlice("join")) > 0:
		return usage("--outbox and --join do not go together: only an agent that runs keeps messages; start one here with --data-dir")
	}
	return nil
}

// store puts a message into the agent's outbox.
func (c *call) store(d api.Delivery) error {
	return c.withAgent(func(ctx context.Context, a *client.Client) error {
		start := time.Now()
		r, err := a.Deliver(ctx, d)
		if err != nil {
			return err
		}
		s, took := r.Stored, time.Since(start)
		if s.Warning == "" && s.Receiver == "alive" {
			if e, err := a.OutboxShow(ctx, s.ID); err == nil && strings.HasPrefix(e.Why, "behind ") {
				s.Warning = "the message waits " + e.Why + `; see "parley outbox ls"`
			}
		}
		if c.Bool("json") {
			return c.line(struct {
				api.Sent
				api.Stored
			}{api.Sent{Node: d.Node, Topic: d.Topic, Bytes: len(d.Body), Outcome: "stored", Millis: millis(took)}, s})
		}
		c.say("stored as %s%s", s.ID, display.Line(receiverText(d.Node, s)))
		if s.Warning != "" {
			c.say("%s", s.Warning)
		}
		return nil
	})
}

// receiverText says what there is to say of a receiver that is not there.
func receiverText(node string, s api.Stored) string {
	switch s.Receiver {
	case api.ReceiverUnknown:
		text := sprintf("; no node called %s is known here, it is delivered when one joins", node)
		if codec.IsGroup(node) {
			text = sprintf("; %s has no members, it is delivered when one enters", node)
		}
		if len(s.Similar) > 0 {
			text += sprintf(" (did you mean %s? then take it out with \"parley outbox rm %s\")", strings.Join(s.Similar, " or "), s.ID)
		}
		return text
	case "left":
		return sprintf("; %s has left, it is delivered when it is back and listens", node)
	case "failed":
		return sprintf("; %s has failed, it is delivered when it is back and listens", node)
	}
	return ""
}
