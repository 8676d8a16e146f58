package cli

import (
	"context"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
)

// store puts a message into the agent's outbox.
func (o *sendOptions) store(ctx context.Context, c *command.Call, d api.Delivery) error {
	return o.withAgent(ctx, c, func(ctx context.Context, a *client.Client) error {
		start := time.Now()
		r, err := a.Deliver(ctx, d)
		if err != nil {
			return err
		}
		s, took := r.Stored, time.Since(start)
		if s.Warning == "" && s.Receiver == "alive" {
			if e, err := a.OutboxShow(ctx, s.ID); err == nil && e.Behind != "" {
				s.Warning = "the message waits " + e.Why + `; see "parley outbox ls"`
			}
		}
		if o.json {
			return c.PrintJSON(sentOf(d, api.Result{Stored: s}, took))
		}
		c.Say("stored as %s%s", s.ID, display.Line(receiverText(d.Node, s)))
		if s.Warning != "" {
			c.Say("%s", s.Warning)
		}
		if !waitsForMiss(d.Node, r.Stored) {
			return nil
		}
		if advice := adviseAbout(ctx, a, d, true); advice != "" {
			c.Say(`%s; "parley outbox rm %s" takes this message out`, advice, s.ID)
		}
		return nil
	})
}

// receiverText describes a receiver that is absent, and is empty for others.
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
		if s.Warning != "" { // this node is cut off, so the receiver may be alive
			return sprintf("; it is delivered when this node reaches %s", node)
		}
		return sprintf("; %s has failed, it is delivered when it is back and listens", node)
	}
	return ""
}
