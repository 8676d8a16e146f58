package cli

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

const (
	cpPause    = 200 * time.Millisecond // before the next attempt; doubles up to
	cpMaxPause = 2 * time.Second
	cpShow     = 100 * time.Millisecond // between two looks at the progress
)

func (p *program) cpCommand() *cli.Command {
	return &cli.Command{
		Name: "cp", Category: "Messages", ArgsUsage: "FILE NODE:[NAME]",
		Usage: "send a file of any size to a node, or to all members of a group",
		Description: `The agent at NODE must run with --files DIRECTORY. The file appears there as NAME, or
under its own name, once it is complete, verified by SHA-256 and synced: then the exit code
is 0. Until then it is a hidden partial file. It keeps its permissions, but is never setuid
or writable by all.

An interrupted transfer resumes if the node returns within --retry. The same command also
resumes it within a week, unless the file has changed or the receiver needed the disk space.

With a group as NODE, such as @web, every member gets the file and has a line in the output.
The exit code is 6 if one is missing, also if it has failed or left in the last 30 seconds.`,
		CustomHelpTemplate: `
$ parley cp backup.tar node2:
$ parley cp backup.tar node2:today.tar --retry 10m`,
		Flags: append([]cli.Flag{
			period("retry", "r", "give up an interrupted transfer after this `TIME` without progress", time.Minute),
			boolean("wait", "w", "wait for the local agent and the node, within --timeout"),
			boolean("alive", "", "with a group: ignore members that have failed or just left"),
			jsonFlag(),
			timeoutFlag(),
		}, agentAddressFlags()...),
		Action: p.verb("cp", 2, 2, (*call).cp),
	}
}

// transfer is a file on its way.
type transfer struct {
	*call
	agent *client.Client
	to    api.Target
	path  string
	file  api.File

	parallel bool // others run beside it, so it shows no progress

	best    int64 // bytes that the receiver has said that it has
	sent    int64 // and up to which an attempt came: as many may be there now
	resumed int
	begun   bool // the receiver has been there
	done    api.FileDone
}

// copied is what cp says in JSON.
type copied struct {
	File    string  `json:"file"`
	Node    string  `json:"node"`
	Path    string  `json:"path"` // there
	Bytes   int64   `json:"bytes"`
	SHA256  string  `json:"sha256"`
	Resumed int     `json:"resumed"` // times that it went on where it was
	Millis  float64 `json:"time_ms"`
}

func (c *call) cp() error {
	path := c.Args().Get(0)
	node, name, ok := strings.Cut(c.Args().Get(1), ":")
	if !ok {
		return usage("%s names no node; write NODE: or NODE:NAME (files are sent to a node, not fetched from one)", quote(c.Args().Get(1)))
	}
	if err := codec.ValidTarget(node); err != nil {
		return usage("%s cannot be the name of a node or group: %v; \"parley members\" lists the nodes", quote(node), err)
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
	t := &transfer{
		call: c, path: path,
		to:   api.Target{Node: node, Topic: api.TopicFiles, Wait: c.Bool("wait")},
		file: api.File{Name: name, Size: info.Size(), Modified: info.ModTime().UTC(), Mode: info.Mode().Perm(), CanCompare: true},
	}
	if runtime.GOOS == "windows" {
		t.file.Mode = 0 // every file there claims to be readable by all
	}
	if err := t.file.Check(); err != nil {
		return usage("%v; give another NAME after the colon", err)
	}
	if c.Duration("timeout") <= 0 || c.Duration("retry") < 0 {
		return usage("--timeout must be positive, and --retry must not be negative")
	}
	if t.agent, err = c.agent(); err != nil {
		return err
	}
	defer t.agent.Close()
	return c.interruptible(func(ctx context.Context) error {
		if codec.IsGroup(node) {
			return t.toGroup(ctx)
		}
		start := time.Now()
		if err := t.run(ctx); err != nil {
			return err
		}
		took := time.Since(start)
		if c.Bool("json") {
			return c.line(copied{File: path, Node: node, Path: t.done.Path, Bytes: t.file.Size, SHA256: t.done.SHA256, Resumed: t.resumed, Millis: millis(took)})
		}
		c.say("%s is at %s: %s, verified, in %s", t.file.Name, node, amount(t.file.Size), short(took))
		return nil
	})
}

// run tries until the file is there, or no more of it gets there for the time of --retry.
func (t *transfer) run(ctx context.Context) error {
	pause := cpPause
	last := time.Now() // that more of the file got there than before
	var said api.Code
	for {
		best, sent := t.best, t.sent
		err := t.attempt(ctx)
		if err == nil {
			return nil
		}
		if t.best > best || t.sent > sent {
			last, pause, said = time.Now(), cpPause, ""
		}
		code, passes := passes(err)
		if !t.begun || !passes || ctx.Err() != nil || time.Since(last) > t.Duration("retry") {
			return err
		}
		if code != said { // once, not every other second
			why, _, _ := strings.Cut(err.Error(), "; ") // what follows is advice
			t.say("%s; trying again", display.Line(why))
			said = code
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return err
		}
		pause = min(2*pause, cpMaxPause)
		t.resumed++
	}
}

// passes reports whether what failed may be well again without anybody's doing.
func passes(err error) (api.Code, bool) {
	f, ok := errors.AsType[*api.Fault](err)
	if !ok {
		return "", false
	}
	switch f.Code {
	case api.CodeNoReply, api.CodeTimeout, api.CodeNodeFailed, api.CodeNodeLeft,
		api.CodeUnknownNode, api.CodeNoService, api.CodeNoListener, api.CodeBusy:
		return f.Code, true
	}
	return f.Code, false
}

// attempt sends what the receiver has not.
func (t *transfer) attempt(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	outgoing, in := io.Pipe()
	out, answers := io.Pipe()
	said := make(chan error, 1)
	go func() { // waited for below
		err := t.talk(ctx, in, bufio.NewReader(out))
		_ = in.CloseWithError(err) // nil is the end
		if err != nil {
			cancel(err)
		}
		_, _ = io.Copy(io.Discard, out)
		said <- err
	}()
	err := t.agent.Pipe(ctx, t.to, t.Duration("timeout"), outgoing, answers, func(string) { t.begun = true })
	cancel(errPipeOver)
	_ = outgoing.CloseWithError(errPipeOver)
	_ = answers.CloseWithError(errPipeOver)
	ours := <-said
	switch {
	case ours != nil && !errors.Is(ours, errPipeOver) && !errors.Is(ours, io.ErrClosedPipe) && !errors.Is(ours, io.ErrUnexpectedEOF):
		return usage("the file could not be sent: %v", ours)
	case err != nil:
		return err
	case ours != nil:
		return api.NewFault(api.CodeNoReply, "", "the receiver ended the transfer early; its log may tell more", ours)
	}
	return nil
}

var errPipeOver = errors.New("the stream is over")

// talk is the sender's side of the protocol described at api.File.
func (t *transfer) talk(ctx context.Context, w io.Writer, answers *bufio.Reader) error {
	file, err := os.Open(t.path)
	if err != nil {
		return err
	}
	defer file.Close()
	f := api.Until(ctx, file)
	if err := api.WriteLine(w, t.file); err != nil {
		return err
	}
	var at api.FileOffset
	if err := api.ReadLine(answers, &at); err != nil {
		return err
	}
	if at.Compare {
		sum := sha256.New()
		if _, err := io.Copy(sum, api.Until(ctx, io.NewSectionReader(file, 0, t.file.Size))); err != nil {
			return err
		}
		if _, err := w.Write(sum.Sum(nil)); err != nil {
			return err
		}
		if err := api.ReadLine(answers, &at); err != nil {
			return err
		}
	}
	if at.Offset < 0 || at.Offset > t.file.Size {
		return fmt.Errorf("the receiver says that it has %d bytes of %d", at.Offset, t.file.Size)
	}
	t.best = max(t.best, at.Offset)
	sum := sha256.New()
	if _, err := io.CopyN(sum, f, at.Offset); err != nil {
		return fmt.Errorf("%s has become shorter: %w", t.path, err)
	}
	show := t.progress(at.Offset)
	buf := make([]byte, 256<<10)
	n, err := io.CopyBuffer(io.MultiWriter(sum, show, writerOnly{w}), io.LimitReader(f, t.file.Size-at.Offset), buf)
	show.end()
	t.sent = max(t.sent, at.Offset+n)
	if err != nil {
		return err
	}
	if n != t.file.Size-at.Offset {
		return fmt.Errorf("%s has become shorter while it was sent", t.path)
	}
	if _, err := w.Write(sum.Sum(nil)); err != nil {
		return err
	}
	if err := api.ReadLine(answers, &t.done); err != nil {
		return err
	}
	if want := hex.EncodeToString(sum.Sum(nil)); t.done.SHA256 != want {
		return fmt.Errorf("the receiver has a file whose SHA-256 is %s, and this one's is %s", t.done.SHA256, want)
	}
	return nil
}

// writerOnly hides what else a Writer can do from io.Copy.
type writerOnly struct{ io.Writer }

// progress shows how far it is, to a terminal.
type progress struct {
	c       *call
	visible bool
	name    string
	at      int64
	total   int64
	start   time.Time
	began   int64
	shown   time.Time
}

func (t *transfer) progress(at int64) *progress {
	return &progress{c: t.call, visible: isTerminal(t.Stderr) && !t.Bool("json") && !t.parallel, name: t.file.Name, at: at, began: at, total: t.file.Size, start: time.Now()}
}

// Write counts b.
func (p *progress) Write(b []byte) (int, error) {
	p.at += int64(len(b))
	if now := time.Now(); p.visible && now.Sub(p.shown) >= cpShow {
		p.shown = now
		p.show()
	}
	return len(b), nil
}

func (p *progress) show() {
	const width = 30
	share := 1.0
	if p.total > 0 {
		share = float64(p.at) / float64(p.total)
	}
	full := int(share * width)
	rate := float64(p.at-p.began) / max(time.Since(p.start).Seconds(), 0.001)
	// The fields have fixed widths, so the line covers the previous one without escape codes.
	fmt.Fprintf(p.c.Stderr, "\r%s [%s%s] %3.0f%%  %8s of %s  %8s/s", display.Line(p.name), strings.Repeat("#", full), strings.Repeat(".", width-full),
		100*share, amount(p.at), amount(p.total), amount(int64(rate)))
}

// end leaves the line.
func (p *progress) end() {
	if p.visible {
		p.show()
		fmt.Fprintln(p.c.Stderr)
	}
}

// amount is a number of bytes as people read it.
func amount(n int64) string {
	for _, unit := range []string{"B", "KiB", "MiB", "GiB"} {
		if n < 10000 {
			return fmt.Sprintf("%d %s", n, unit)
		}
		n /= 1024
	}
	return fmt.Sprintf("%d TiB", n)
}
