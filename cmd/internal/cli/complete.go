package cli

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/urfave/cli/v2"
)

const (
	// completionPrefix begins a request: "parley __complete=WORD [words before it]".
	completionPrefix = "__complete="
	// completionFlag ends a request of a script that an earlier version installed.
	completionFlag = "--generate-bash-completion"
	// completionTime bounds the wait for the agent or the cluster.
	completionTime = 2 * time.Second
)

// completionRequest reports whether args ask for completion. It returns the
// finished words and the word under the cursor.
func completionRequest(args []string) (before []string, current string, ok bool) {
	if len(args) < 2 {
		return nil, "", false
	}
	if current, ok := strings.CutPrefix(args[1], completionPrefix); ok {
		return args[2:], current, true
	}
	// The earlier scripts pass the word under the cursor only if it is a flag.
	before = args[1 : len(args)-1]
	if last := len(before) - 1; last >= 0 && strings.HasPrefix(before[last], "-") {
		before, current = before[:last], before[last]
	}
	return before, current, args[len(args)-1] == completionFlag
}

// shellSafe matches what a shell takes literally. Other nodes choose the names
// that are completed, and the shell inserts them without quotes.
var shellSafe = regexp.MustCompile(`^[\w./:=@+-]+$`)

// complete prints the candidates for current. It runs no verb and reports no error.
func (p *program) complete(ctx context.Context, before []string, current string) {
	if slices.Contains(before, "--") {
		return
	}
	prefix := ""
	if name, value, ok := strings.Cut(current, "="); ok && strings.HasPrefix(name, "-") {
		before, prefix, current = append(slices.Clone(before), name), name+"=", value
	}
	out, found := p.Stdout, new(bytes.Buffer)
	p.Stdout, p.Stderr = found, io.Discard
	p.writeCandidates(ctx, before, current)
	for _, candidate := range slices.Compact(slices.Sorted(strings.SplitSeq(found.String(), "\n"))) {
		if strings.HasPrefix(candidate, current) && shellSafe.MatchString(candidate) {
			fmt.Fprintln(out, prefix+candidate)
		}
	}
}

func (p *program) suggest(candidates ...string) { p.write(strings.Join(candidates, "\n") + "\n") }

func (p *program) writeCandidates(ctx context.Context, before []string, current string) {
	verb, _ := findVerb(p.app, before)
	known := flagsOf(p.app.Commands...)
	if verb != nil {
		known = ownFlags(verb)
	}
	var pending cli.Flag
	if last := len(before) - 1; last >= 0 && strings.HasPrefix(before[last], "-") {
		if f := known[strings.TrimLeft(before[last], "-")]; takesValue(f) {
			pending, before = f, before[:last]
		}
	}
	words, flags, _ := scan(before, known)
	switch {
	case pending != nil && p.completeLocalValue(pending):
	case verb == nil:
		if pending == nil {
			p.suggest(names(p.app.Commands)...)
		}
	case pending != nil:
		p.completeClusterValue(p.parseLeniently(ctx, verb, flags, nil), pending, current)
	case strings.HasPrefix(current, "-"):
		p.suggest("--help")
		for _, f := range verb.VisibleFlags() {
			p.suggest("--" + f.Names()[0])
		}
	default:
		p.completeArgument(p.parseLeniently(ctx, verb, flags, words[min(len(pathOf(verb)), len(words)):]))
	}
}

// parseLeniently returns an unfinished command line as the verb would see it.
func (p *program) parseLeniently(ctx context.Context, verb *cli.Command, flags []givenFlag, args []string) *cli.Context {
	set := flag.NewFlagSet(verb.Name, flag.ContinueOnError)
	set.SetOutput(io.Discard)
	for _, f := range verb.Flags {
		_ = f.Apply(set)
	}
	for _, f := range flags {
		spelt, _ := f.spell()
		_ = set.Parse(spelt)
	}
	_ = set.Parse(append([]string{"--"}, args...))
	c := cli.NewContext(p.app, set, nil)
	c.Context, c.Command = ctx, verb
	return c
}

// flagChoices lists the values of the flags that have few.
var flagChoices = map[string][]string{
	"format":     {"line", "raw", "ascii", "quoted", "hex", "msgpack", "json", "no"},
	"key-type":   {"ed25519", "p256"},
	"log-format": {"text", "json"},
	"log-level":  {"debug", "info", "warn", "error"},
	"plain":      {"on", "off"},
	"print":      {"auto", "on", "off"},
	"profile":    {"lan", "wan", "local"},
	"relay":      {"on", "off"},
	"status":     {"alive", "left", "failed"},
}

// completeLocalValue suggests values of f and reports true, if that needs no cluster.
func (p *program) completeLocalValue(f cli.Flag) bool {
	switch name := f.Names()[0]; name {
	case "agent":
		agents, _ := socket.Agents()
		for _, a := range agents {
			p.suggest(a.Name)
		}
	case "context":
		all, _ := p.contextNames()
		p.suggest(all...)
	default:
		p.suggest(flagChoices[name]...)
		return flagChoices[name] != nil
	}
	return true
}

func (p *program) completeClusterValue(c *cli.Context, f cli.Flag, current string) {
	switch verbOf(c.Command) + " --" + f.Names()[0] {
	case "outbox --node":
		p.completeNodes(c)
	case "members --name":
		p.eachMember(c, func(m api.Member) { p.suggest(m.Name) })
	case "broadcast --to":
		p.eachMember(c, func(m api.Member) { p.suggest(groupsOf(m)...) })
	case "listen --group":
		p.eachMember(c, func(m api.Member) {
			m.Tags = nil // they cannot be entered
			for _, group := range groupsOf(m) {
				p.suggest(group[1:])
			}
		})
	case "sp --dial", "sp --connect", "bridge --to":
		p.eachMember(c, func(m api.Member) {
			for _, name := range offeredNames(m, "") {
				if strings.HasPrefix(current, "parley:") {
					name = "parley://" + m.Name + "/" + name
				}
				p.suggest(name)
			}
		})
	}
}

func (p *program) completeArgument(c *cli.Context) {
	switch verb, n := strings.Join(pathOf(c.Command), " "), c.NArg(); {
	case verb == "help", verb == "man":
		if n == 0 {
			p.suggest(names(p.app.Commands)...)
		} else if found, err := lookup(p.app.Commands, c.Args().Slice()); err == nil {
			p.suggest(names(found.Subcommands)...)
		}
	case verb == "cp" && n > 0:
		p.eachMember(c, func(m api.Member) {
			for _, name := range append(groupsOf(m), m.Name) {
				p.suggest(name + ":")
			}
		})
	case verb == "addr" && n == 1:
		p.eachMember(c, func(m api.Member) {
			for _, e := range endpoints(m) {
				if m.Name == c.Args().First() && e.Role != "" {
					p.suggest(e.Name)
				}
			}
		})
	case c.Command.BashComplete != nil:
		c.Command.BashComplete(c)
	case n > 0:
	case verb == "survey":
		p.eachMember(c, func(m api.Member) { p.suggest(offeredNames(m, "respondent")...) })
	case verb == "keys use", verb == "keys remove":
		p.completeFrom(c, false, func(ctx context.Context, a *client.Client) {
			if info, err := a.Info(ctx); err == nil && info.Identity != nil {
				p.suggest(info.Identity.Keys...)
			}
		})
	case verb == "context show", verb == "context rm":
		all, _ := p.contextNames()
		p.suggest(all...)
	case verb == "completion":
		p.suggest(slices.Collect(maps.Keys(completionScripts))...)
	default:
		p.suggest(names(c.Command.Subcommands)...)
	}
}

// offeredNames returns the names that m offers in role, or in any SP role if that is empty.
func offeredNames(m api.Member, role string) (offered []string) {
	for _, e := range endpoints(m) {
		if m.Status == "alive" && e.Role != "" && e.Role == cmp.Or(role, e.Role) {
			offered = append(offered, strings.TrimSuffix(e.Service, "/"+e.Role))
		}
	}
	return offered
}

// completeNodes suggests the names of nodes and groups for the first argument.
func (p *program) completeNodes(c *cli.Context) {
	if c.NArg() == 0 {
		p.eachMember(c, func(m api.Member) { p.suggest(append(groupsOf(m), m.Name)...) })
	}
}

// eachMember visits the members of the cluster that the command line leads to.
func (p *program) eachMember(parsed *cli.Context, visit func(api.Member)) {
	p.briefly(parsed, func(ctx context.Context, c *call) {
		_ = c.mail(ctx, func(ctx context.Context, m client.Cluster) error {
			members, err := m.Members(ctx)
			for _, member := range members {
				visit(member)
			}
			return err
		})
	})
}

// completeFrom lets ask suggest the first argument, or each one if many, with the
// help of the local agent.
func (p *program) completeFrom(parsed *cli.Context, many bool, ask func(context.Context, *client.Client)) {
	if parsed.NArg() > 0 && !many {
		return
	}
	p.briefly(parsed, func(ctx context.Context, c *call) {
		if a, err := c.agentWithin(ctx); err == nil {
			defer a.Close()
			ask(ctx, a)
		}
	})
}

// briefly runs do with the settings of the command line, within completionTime.
func (p *program) briefly(parsed *cli.Context, do func(context.Context, *call)) {
	if c, err := p.newCall(parsed, verbOf(parsed.Command)); err == nil {
		ctx, cancel := context.WithTimeout(parsed.Context, completionTime)
		defer cancel()
		do(ctx, c)
	}
}
