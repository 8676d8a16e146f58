package cli

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/files"
	"github.com/parley-mesh/parley/codec"
)

func cpCommand() *command.Command {
	return &command.Command{
		Name: "cp", Category: "Messages", Args: "FILE NODE:[NAME]", MinArgs: 2, MaxArgs: 2,
		Summary: "send a file of any size to a node, or to all members of a group",
		Description: `The agent at NODE must run with --files DIRECTORY. The file appears there as NAME, or
under its own name, once it is complete, verified by SHA-256 and synced: then the exit code
is 0. Until then it is a hidden partial file. It keeps its permissions, but is never setuid
or writable by all.

A terminal shows the rate and the remaining time. However slow the link is, the transfer
goes on while the receiver reports progress.

An interrupted transfer resumes if the node returns within --retry, also with another address.
Time in which this machine sleeps does not count. The same command also resumes it within
a week, unless the file has changed or the receiver needed the disk space.

With a group as NODE, such as @web, every member gets the file and has a line in the output.
The exit code is 6 if one is missing, also if it has failed or left in the last 30 seconds.`,
		Examples: `
$ parley cp backup.tar node2:
$ parley cp backup.tar node2:today.tar --retry 10m`,
		Options: command.New[cpOptions],
	}
}

type cpOptions struct {
	localOptions
	retry time.Duration
	alive bool
	json  bool
}

func (o *cpOptions) Flags(f *command.Flags) {
	f.Duration(&o.retry, "retry", "give up after this `TIME` without progress").Alias("r").Default(5 * time.Minute)
	f.Bool(&o.wait, "wait", "wait for the local agent and the node, within --timeout").Alias("w")
	f.Bool(&o.alive, "alive", "with a group: ignore members that have failed or just left")
	f.JSON(&o.json)
	o.localOptions.Flags(f)
	f.CompleteArgs(o.completeDestination)
}

// completeDestination completes the second argument. The shell completes the file.
func (o *cpOptions) completeDestination(ctx context.Context, c *command.Call) (all []string) {
	if len(c.Args) == 0 {
		return nil
	}
	for _, name := range o.fromMembers(ctx, c, targetsOf) {
		all = append(all, name+":")
	}
	return all
}

// copied is the JSON result of cp.
type copied struct {
	File    string  `json:"file"`
	Node    string  `json:"node"`
	Path    string  `json:"path"` // at the receiver
	Bytes   int64   `json:"bytes"`
	SHA256  string  `json:"sha256"`
	Resumed int     `json:"resumed"` // attempts after the first
	Millis  float64 `json:"time_ms"`
}

func (o *cpOptions) Run(ctx context.Context, c *command.Call) error {
	path := c.Arg(0)
	node, name, ok := strings.Cut(c.Arg(1), ":")
	if !ok {
		return usage("%s names no node; write NODE: or NODE:NAME (files are sent to a node, not fetched from one)", quote(c.Arg(1)))
	}
	if err := checkReceiver(node); err != nil {
		return err
	}
	info, err := os.Stat(path)
	switch {
	case err == nil && info.IsDir():
		return usage("%s is a directory; \"tar c %s | parley pipe %s\" sends it to a pipe there", path, path, node)
	case err == nil && !info.Mode().IsRegular(), path == "-":
		return usage("%s is not a file, which can be read again when the node goes away; \"parley pipe %s\" sends standard input to a pipe there", path, node)
	case err != nil:
		return usage("the file could not be read: %v", err)
	}
	if name == "" {
		name = filepath.Base(path)
	}
	s := &files.Sender{
		Path: path, Header: files.NewHeader(name, info),
		Wait: o.wait, Timeout: o.timeout, Retry: o.retry,
	}
	if err := s.Header.Check(); err != nil {
		return usage("%v; give another NAME after the colon", err)
	}
	if s.Timeout <= 0 || s.Retry < 0 {
		return usage("--timeout must be positive, and --retry must not be negative")
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	s.Agent = a
	line := o.showProgress(c, s)
	return command.Interruptible(ctx, func(ctx context.Context) error {
		if codec.IsGroup(node) {
			return o.copyToGroup(ctx, c, s, line, node)
		}
		return o.copyToNode(ctx, c, s, line, node)
	})
}

// showProgress makes s say why it waits or retries. It returns the line that a terminal also gets, or nil.
func (o *cpOptions) showProgress(c *command.Call, s *files.Sender) (line *progressLine) {
	if display.IsTerminal(c.Stderr) && !o.json {
		line = newProgressLine(c.Stderr, s.Header.Name, s.Header.Size)
		s.Progress = line.update
	}
	s.Retrying = func(reason string, left time.Duration) {
		line.without(func() { c.Say("%s; trying again for up to %v", display.Line(reason), left.Round(time.Second)) })
	}
	s.Waiting = func(reason string) { line.without(func() { c.Say("%s; still waiting", display.Line(reason)) }) }
	return line
}

func (o *cpOptions) copyToNode(ctx context.Context, c *command.Call, s *files.Sender, line *progressLine, node string) error {
	start := time.Now()
	r, err := s.Send(ctx, node)
	line.erase()
	if err != nil {
		return err
	}
	took := time.Since(start)
	if o.json {
		return c.PrintJSON(copied{File: s.Path, Node: node, Path: r.Path, Bytes: s.Header.Size, SHA256: r.SHA256, Resumed: r.Resumed, Millis: millis(took)})
	}
	c.Say("%s is at %s: %s, verified, in %s", s.Header.Name, node, amount(s.Header.Size), short(took))
	return nil
}

// copyToGroup prints a line for each member.
func (o *cpOptions) copyToGroup(ctx context.Context, c *command.Call, s *files.Sender, line *progressLine, group string) error {
	start := time.Now()
	r, err := s.SendToGroup(ctx, group)
	line.erase()
	if err != nil {
		return err
	}
	lines := append(failureLines(r.Failed), failureLines(api.Missed(r.Unreached, o.alive))...)
	missed := len(lines)
	for member, done := range r.Copied {
		lines = append(lines, receiptLine{Node: member, Outcome: "copied", Path: done.Path, SHA256: done.SHA256})
	}
	if err := cmp.Or(printReceipt(c, lines, o.json), context.Cause(ctx)); err != nil {
		return err
	}
	members := counted(len(lines), "member") + " of " + group
	if missed > 0 {
		advice := api.Advise("%s, and %s ignores members that are down", api.SeeReceipt{}, api.OptionAlive)
		return api.Explain(api.CodePartial, "", sprintf("cp failed for %d of %s", missed, members), advice, nil)
	}
	if !o.json {
		c.Say("%s is at %s: %s, verified, in %s", s.Header.Name, members, amount(s.Header.Size), short(time.Since(start)))
	}
	return nil
}
