package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

type jobFlags struct{ delay, at, attempts command.Source }

func (j *jobFlags) declare(f *command.Flags, o *api.JobOptions) {
	const heading = "Jobs, with --outbox"
	f.Bool(&o.KeepResult, "result", `store the handler's reply for "parley outbox result"`).Heading(heading).CommandLineOnly()
	f.Duration(&o.Delay, "delay", "start the job after `TIME`").Heading(heading).CommandLineOnly().Source(&j.delay)
	f.String(&o.At, "at", "start the job at `DATE`, such as 2031-03-01T09:30:00Z or the output of the date command").Heading(heading).CommandLineOnly().Source(&j.at)
	f.Int(&o.Attempts, "attempts", "make the job a dead letter after `N` failures (default: limited by the agent's --retry-for)").Heading(heading).CommandLineOnly().Source(&j.attempts)
}

// accept validates the job flags, and converts --at to RFC 3339. The client must convert it, because the agent does not
// know the user's time zone.
func (j *jobFlags) accept(to *api.SendOptions) error {
	if at, err := humantime.ParseTime(to.At, time.Local); err == nil { // CheckOptions reports an invalid time
		to.At = at.UTC().Format(time.RFC3339Nano)
	}
	return cmp.Or(
		acceptFlag(api.OptionAttempts, j.attempts, to),
		acceptFlag(api.OptionAt, j.at, to),
		acceptFlag(api.OptionDelay, j.delay, to),
	)
}

func (o *sendOptions) store(ctx context.Context, c *command.Invocation, d api.Delivery) error {
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		start := time.Now()
		r, err := a.Deliver(ctx, d)
		if err != nil {
			return err
		}
		past := d.PastWarning()
		s, took := r.Stored.WithoutWarning(past), time.Since(start)
		isMissed := waitsForMiss(d.Node, s)
		if s.Warning == "" && s.Receiver == "alive" {
			if e, err := a.OutboxShow(ctx, s.ID); err == nil && e.Behind != "" {
				s.Warning = "the message is waiting " + e.Why + `; see "parley outbox ls"`
			}
		}
		if o.json {
			return c.PrintJSON(sentOf(d, api.Result{Stored: s.WithWarning(past)}, took))
		}
		if !d.IsJob() || s.Warning != "" || receiverText(d.Node, s) != "" {
			printStored(c, "stored", d.Node, s)
		}
		if d.IsJob() {
			printStart(c, past, startOf(ctx, a, d, s.ID))
			if err := c.PrintBodyLine([]byte(s.ID)); err != nil {
				return fmt.Errorf("the job is stored as %s, but its ID could not be printed: %w", s.ID, err)
			}
		}
		if !isMissed {
			return nil
		}
		if advice := adviseAbout(ctx, a, d, true); advice != "" {
			c.Notice(`%s. To remove this message, run "parley outbox rm %s"`, advice, s.ID)
		}
		return nil
	})
}

func startOf(ctx context.Context, a *admin.Client, d api.Delivery, id string) time.Time {
	if start := d.Start(); d.Key == "" || start.IsZero() {
		return start
	}
	// The key may have matched an earlier job, which keeps its own start time.
	job, _ := a.JobState(ctx, api.JobCall{ID: id})
	return job.At
}

func printStart(c *command.Invocation, pastWarning string, start time.Time) {
	if time.Until(start) > 0 {
		c.Notice("the job %s", delayedText(&api.OutboxEntry{At: start}))
	} else if pastWarning != "" {
		c.Notice("warning: %s", pastWarning)
	}
}

// printStored prints the ID of a stored message, and the reason if it has to wait. what is the start of the sentence.
func printStored(c *command.Invocation, what, node string, s api.Stored) {
	c.Notice("%s as %s%s", what, s.ID, display.Line(receiverText(node, s)))
	// If the user forgot the "@" of a group, receiverText has already said so.
	if s.Warning != "" && !s.MissesGroup(node) {
		c.Notice("%s", s.Warning)
	}
}

func receiverText(node string, s api.Stored) string {
	switch s.Receiver {
	case api.ReceiverUnknown:
		text := sprintf("; no node named %s is known, so it will be delivered when one joins", node)
		if protocol.IsGroup(node) {
			text = sprintf("; %s has no members, so it will be delivered when one enters", node)
		}
		if len(s.Similar) > 0 {
			text += sprintf(` (did you mean %s? If so, remove it with "parley outbox rm %s")`, strings.Join(s.Similar, " or "), s.ID)
		}
		return text
	case "left":
		return sprintf("; %s has left, so it will be delivered when that node is back and listening", node)
	case "failed":
		if s.Warning != "" { // this node is partitioned, so the receiver may be alive
			return sprintf("; it will be delivered when this node reaches %s", node)
		}
		return sprintf("; %s has failed, so it will be delivered when that node is back and listening", node)
	}
	return ""
}
