package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/authority"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/internal/charter"
)

func caInviteCommand() *command.Command {
	return &command.Command{
		Name: "invite", Summary: "let machines or people join", Args: "NAME|PATTERN...", MinArgs: 1, MaxArgs: command.Many,
		Description: `Standard output gets one invitation a line, for "parley agent --join" or "parley context
add NAME --join". An invitation is a secret. That of a NAME works once, and that of a
PATTERN such as 'worker-*' for any number of nodes. A node stays when its invitation ends.

A repeated invitation for an unused NAME, or for the same PATTERN, keeps the earlier tags
and role unless --tag or --issuer=false gives others. "parley ca withdraw" cancels one.

An invitation names its seeds: live members, or those of --seed. The authority remembers
these in its file "seeds".`,
		Examples: `
$ parley ca invite --tag role=admin alice
$ parley ca invite --tag role=worker --for 365d 'worker-*' > invitation`,
		Options: command.New[caInviteOptions],
	}
}

// invitationTime is how long an invitation works by default.
const invitationTime = time.Hour

type caInviteOptions struct {
	officeOptions
	tags, seeds []string
	lasts       time.Duration
	issuer      bool
	issuerFrom  command.Source
}

func (o *caInviteOptions) Flags(f *command.Flags) {
	f.List(&o.tags, "tag", "a certificate tag: a `KEY=VALUE` that the certificate proves, for policies; repeatable")
	f.Duration(&o.lasts, "for", "the invitation works for this `TIME`, such as 10m or 365d").Default(invitationTime)
	f.Bool(&o.issuer, "issuer", "the node also renews the certificates of others").CommandLineOnly().Source(&o.issuerFrom)
	seedFlag(f, &o.seeds)
	o.officeOptions.Flags(f)
}

func seedFlag(f *command.Flags, seeds *[]string) command.Flag[[]string] {
	return f.Seeds(seeds, "seed", "`HOST:PORT` at which invited nodes reach a member, such as its public address; repeatable")
}

// invited is an invitation in JSON.
type invited struct {
	Name       string    `json:"name"`
	Invitation string    `json:"invitation"`
	Until      time.Time `json:"until"`
	Seeds      []string  `json:"seeds"`
}

func (o *caInviteOptions) Run(ctx context.Context, c *command.Invocation) error {
	tags, err := parseTags(o.tags)
	if err != nil {
		return err
	}
	if o.lasts < time.Second {
		return usage("--for is %v; it must be at least 1s", o.lasts)
	}
	return o.withOffice(ctx, c, func(ctx context.Context, office *authority.Office) error {
		terms := charter.Terms{Tags: tags, Until: time.Now().Add(o.lasts).UTC().Truncate(time.Second), Issuer: o.issuer, Seeds: o.seeds}
		request := authority.Request{Terms: terms, NoIssuer: o.issuerFrom.Given() && !o.issuer, Names: c.Args, Reached: o.Join}
		invitations, outcome, err := office.Invite(ctx, request)
		if err != nil {
			return err
		}
		for _, i := range invitations {
			if err := o.print(c, invited{i.Name, i.Reveal(), terms.Until, i.Seeds}); err != nil {
				return err
			}
		}
		return outcome.Unpublished
	})
}

func (o *caInviteOptions) print(c *command.Invocation, i invited) error {
	if o.json {
		return c.PrintJSON(i)
	}
	uses := "one node"
	if charter.IsPattern(i.Name) {
		uses = "any number of nodes"
	}
	c.Say(`the invitation for %s admits %s and expires in %s; pass it to "parley agent --join" or "parley context add NAME --join"`, i.Name, uses, roughly(o.lasts))
	return c.Print(i.Invitation + "\n")
}
