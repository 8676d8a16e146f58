package cli

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
)

func cpCommand() *command.Command {
	return &command.Command{
		Name: "cp", Category: "Messages", Args: "FILE... NODE:[NAME]", MinArgs: 2, MaxArgs: command.Many,
		Summary: "send files of any size to a node, or to all members of a group",
		Description: `Copies files to an agent that runs with --files DIRECTORY. A file appears there, as NAME or
under its own name, once it is complete, verified with SHA-256 and synced to disk. It keeps
its permissions, but is never setuid or world-writable.

Several files are sent one after another, and a rejected file does not stop the others. If
NODE is a group such as @web, every member gets the file and has a line in the output. The
exit code is 6 if only some files or members succeeded, or if the receiver could not apply
--preserve. A member that has failed, or left in the last 30 seconds, counts as missed.

A transfer continues as long as the receiver reports progress, however slow the link is. An
interrupted transfer resumes if the node returns within --retry, even at a new address. Time
that this machine spends asleep does not count. Repeating the command within a week also
resumes it, unless the file has changed or the receiver needed the disk space.`,
		Examples: `
$ parley cp backup.tar node2:
$ parley cp backup.tar node2:today.tar --retry 10m
$ parley cp --preserve monday.log tuesday.log node2:`,
		Options: command.New[cpOptions],
	}
}

type cpOptions struct {
	localOptions
	retry    time.Duration
	preserve bool
	alive    bool
	json     bool
}

func (o *cpOptions) Flags(f *command.Flags) {
	f.Duration(&o.retry, "retry", "give up after `TIME` without progress").Alias("r").Default(5 * time.Minute)
	f.Bool(&o.preserve, "preserve", "preserve each file's modification time").Alias("p")
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent and the node").Alias("w")
	f.Bool(&o.alive, "alive", "with a group: ignore members that have failed or just left")
	f.JSON(&o.json)
	o.localOptions.Flags(f)
	f.CompleteArgs(o.completeDestination)
}

// completeDestination completes a node after the first file. The shell completes files.
func (o *cpOptions) completeDestination(ctx context.Context, c *command.Invocation) (all []string) {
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
	File     string  `json:"file"`
	Node     string  `json:"node"`
	Outcome  string  `json:"outcome"`
	Path     string  `json:"path"` // at the receiver
	Size     int64   `json:"size"`
	Bytes    int64   `json:"bytes"` // same as Size, kept for compatibility
	SHA256   string  `json:"sha256"`
	TimeKept *bool   `json:"time_kept,omitempty"` // the modification time was preserved; nil without --preserve
	Resumed  int     `json:"resumed"`             // attempts after the first
	Millis   float64 `json:"time_ms"`
}

const outcomeCopied = "copied"

func (o *cpOptions) Run(ctx context.Context, c *command.Invocation) error {
	paths, destination := c.Args[:len(c.Args)-1], c.Args[len(c.Args)-1]
	node, name, ok := strings.Cut(destination, ":")
	if !ok {
		return usage("%s does not specify a node; use NODE: or NODE:NAME (cp sends files to a node, and cannot fetch them)", quote(destination))
	}
	if err := checkReceiver(node); err != nil {
		return err
	}
	senders, err := o.senders(paths, node, name)
	if err != nil {
		return err
	}
	if o.timeout <= 0 || o.retry < 0 {
		return usage("--timeout must be positive, and --retry must not be negative")
	}
	a, err := o.agent(ctx, c)
	if err != nil {
		return err
	}
	defer a.Close()
	for _, s := range senders {
		s.Agent = a
	}
	run := &copyRun{cpOptions: o, call: c, node: node, several: len(senders) > 1}
	return command.Interruptible(ctx, func(ctx context.Context) error { return run.copyAll(ctx, senders) })
}

func (o *cpOptions) senders(paths []string, node, name string) (all []*files.Sender, err error) {
	if len(paths) > 1 && name != "" {
		return nil, usage("%d files cannot all be named %s; use %s: without a name", len(paths), quote(name), node)
	}
	pathOf := make(map[string]string) // keyed by the name at the receiver
	for _, path := range paths {
		info, err := regularFile(path, node)
		if err != nil {
			return nil, err
		}
		header := files.NewHeader(cmp.Or(name, filepath.Base(path)), info)
		header.KeepTime = o.preserve
		if err := header.Check(); err != nil && len(paths) > 1 {
			return nil, usage("%v; send it separately, with a different NAME after the colon", err)
		} else if err != nil {
			return nil, usage("%v; specify a different NAME after the colon", err)
		}
		if other, taken := pathOf[header.Name]; taken {
			return nil, usage("%s would overwrite %s at %s; send it separately, with a different NAME after the colon", quote(path), quote(other), node)
		}
		pathOf[header.Name] = path
		all = append(all, &files.Sender{Path: path, Header: header, Wait: o.wait, Timeout: o.timeout, Retry: o.retry})
	}
	return all, nil
}

func regularFile(path, node string) (os.FileInfo, error) {
	info, err := os.Stat(path)
	switch {
	case err == nil && info.IsDir():
		return nil, usage(`%s is a directory; to send it to a pipe on that node, use "tar c %s | parley pipe %s"`, path, path, node)
	case err == nil && !info.Mode().IsRegular(), path == "-":
		return nil, usage(`%s is not a regular file, so an interrupted transfer could not resume; to stream standard input, use "parley pipe %s"`, path, node)
	case err != nil:
		return nil, usage("cannot read the file: %v", err)
	}
	return info, nil
}
