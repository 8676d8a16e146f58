package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/text/display"
)

func caInviteCommand() *command.Command {
	return &command.Command{
		Name: "invite", Summary: "invite machines or people to join", Args: "NAME|PATTERN...", MinArgs: 1, MaxArgs: command.Many,
		Description: `Prints one invitation per line, for use with "parley agent --join" or "parley context
add NAME --join". Treat invitations as secrets. An invitation for a NAME works once. One for
a PATTERN such as 'worker-*' works for any number of nodes, so it is accepted only from
file:PATH, a variable or the configuration file. Nodes that have joined are not affected when
the invitation expires.

Inviting an unused NAME or the same PATTERN again keeps the earlier tags and role, unless you
pass --tag or --issuer=false. To cancel an invitation, use "parley ca withdraw".

An invitation contains seed addresses: those of live members, or those given with --seed,
which the CA saves in its "seeds" file.`,
		Examples: `
$ parley ca invite --tag role=admin alice
$ parley ca invite --tag role=worker --for 365d 'worker-*' > invitation`,
		Options: command.New[caInviteOptions],
	}
}

const invitationTime = time.Hour

type caInviteOptions struct {
	editorOptions
	tags, seeds []string
	lasts       time.Duration
	issuer      bool
	issuerFrom  command.Source
}

func (o *caInviteOptions) Flags(f *command.Flags) {
	f.List(&o.tags, "tag", "add a certificate tag, `KEY=VALUE`, which policies can match; repeatable")
	f.Duration(&o.lasts, "for", "the invitation expires after `TIME`, such as 10m or 365d").Default(invitationTime)
	f.Bool(&o.issuer, "issuer", "make the node an issuer, which renews the certificates of other nodes").Dangerous().CommandLineOnly().Source(&o.issuerFrom)
	seedFlag(f, &o.seeds)
	o.editorOptions.Flags(f)
}

func seedFlag(f *command.Flags, seeds *[]string) command.Flag[[]string] {
	return f.Seeds(seeds, "seed", "`HOST:PORT` at which invited nodes reach a member, such as its public address; repeatable")
}

// invited is the JSON record of "ca invite".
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
	return o.withEditor(ctx, c, func(ctx context.Context, editor *authority.Editor) error {
		terms := charter.Terms{Tags: tags, Until: time.Now().Add(o.lasts).UTC().Truncate(time.Second), Issuer: o.issuer, Seeds: o.seeds}
		request := authority.Request{Terms: terms, NoIssuer: o.issuerFrom.Given() && !o.issuer, Names: c.Args, Reached: o.Join}
		invitations, outcome, err := editor.Invite(ctx, request)
		if err != nil {
			return err
		}
		isBulk := len(invitations) > maxInvitationNotes
		if isBulk && !o.json {
			c.Notice(`the %d invitations follow in the order of the arguments and expire in %s; pass each to "parley agent --join"`, len(invitations), roughly(o.lasts))
		}
		for _, i := range invitations {
			if err := o.print(c, invited{i.Name, i.Reveal(), terms.Until, i.Seeds}, isBulk); err != nil {
				return err
			}
		}
		if servers := editor.OutboxAt(); servers != "" {
			c.Notice("the cluster has a shared outbox, so start each new agent with --outbox-at %s", display.Word(servers))
		}
		return outcome.Unpublished
	})
}

// maxInvitationNotes is the most invitations that each get a notice. Beyond that, only pattern invitations get one.
const maxInvitationNotes = 20

func (o *caInviteOptions) print(c *command.Invocation, i invited, isBulk bool) error {
	if o.json {
		return c.PrintJSON(i)
	}
	if isBulk && !charter.IsPattern(i.Name) {
		return c.Print(i.Invitation + "\n")
	}
	uses, how := "one node", `pass it to "parley agent --join" or "parley context add NAME --join"`
	if charter.IsPattern(i.Name) {
		uses, how = "any number of nodes", `save it in a private file for "parley agent --join file:PATH", or set PARLEY_JOIN`
	}
	c.Notice(`the invitation for %s admits %s and expires in %s; %s`, i.Name, uses, roughly(o.lasts), how)
	return c.Print(i.Invitation + "\n")
}
