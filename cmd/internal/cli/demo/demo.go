// Package demo implements "parley demo". It uses the library to start three real nodes on the loopback interface,
// exchanges messages between them and stops them, printing each event as it happens.
package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/unicast"
)

type Options struct {
	Out    io.Writer    // receives the report
	Color  bool         // mark the steps in green
	Logger *slog.Logger // for the nodes' logs
}

// stepTimeout bounds each step; all of them together take a few seconds.
const stepTimeout = time.Minute

// Run runs the demo, and returns nil if every step succeeds. It closes all nodes before it returns, even if ctx is
// cancelled.
func Run(ctx context.Context, o Options) (err error) {
	d := &demo{Options: o, begin: time.Now()}
	defer func() { err = errors.Join(err, d.closeAll()) }()
	d.printf("Three nodes on this machine, each with its own gossip port and two SP endpoints:\n")
	for _, step := range []struct {
		title string
		run   func(context.Context) error
	}{
		{"start", d.start},
		{"members", d.members},
		{"send", d.send},
		{"request", d.request},
		{"broadcast", d.broadcast},
		{"typo", d.typo},
		{"crash", d.crash},
		{"goodbye", d.leave},
	} {
		if err := d.step(ctx, step.title, step.run); err != nil {
			return err
		}
	}
	d.printf("\nDone in %.1f s. Next: run one yourself with `parley agent --name node1`.", time.Since(d.begin).Seconds())
	if _, err := exec.LookPath("parley"); err != nil {
		d.printf("parley is not on your PATH yet. To install it, run `go install ./cmd/parley` in the source directory.")
	}
	return nil
}

type demo struct {
	Options
	begin time.Time
	nodes []*node // node1, node2, node3
}

type node struct {
	*parley.Node

	mu       sync.Mutex
	received []string // formatted as "sender: body"
}

func (d *demo) step(ctx context.Context, title string, run func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := run(ctx); err != nil {
		return fmt.Errorf("demo: %s: %w", title, err)
	}
	return nil
}

func (d *demo) start(ctx context.Context) error {
	for i := range 3 {
		n, err := d.open(fmt.Sprintf("node%d", i+1))
		if err != nil {
			return err
		}
		d.nodes = append(d.nodes, n)
		if err := n.Join(ctx); err != nil {
			return err
		}
		how := "the first"
		if i > 0 {
			how = "joined node1"
		}
		d.printf("    %s  at %-15s  %s", n.Name(), n.Addr(), how)
	}
	d.printf("")
	return nil
}

func (d *demo) open(name string) (n *node, err error) {
	n = new(node)
	cfg := parley.Config{
		Name: name, Bind: "127.0.0.1:0", Handler: unicast.HandlerFunc(n.handle),
		Logger: d.Logger, Cluster: cluster.Config{Profile: cluster.Local},
	}
	if len(d.nodes) > 0 {
		cfg.Seeds = []string{d.nodes[0].Addr()}
	}
	n.Node, err = parley.Start(cfg)
	return n, err
}

func (n *node) handle(_ context.Context, m unicast.Message) ([]byte, error) {
	n.record(m.From, m.Body)
	return bytes.ToUpper(m.Body), nil
}

func (n *node) record(from string, body []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.received = append(n.received, fmt.Sprintf("%s: %s", from, body))
}

func (n *node) hasReceived(what string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.received, what)
}

func (d *demo) members(ctx context.Context) error {
	for _, n := range d.nodes {
		for _, other := range d.nodes {
			if err := n.Cluster.WaitForNode(ctx, other.Name(), unicast.ServiceRep, unicast.ServicePull); err != nil {
				return err
			}
		}
	}
	d.done("members", "node1, node2 and node3 found each other by gossip, %s after the first started", since(d.begin))
	return nil
}

func (d *demo) send(ctx context.Context) error {
	const body = "hello"
	begin := time.Now()
	if err := d.nodes[0].Mail.Send(ctx, "node2", "demo", []byte(body)); err != nil {
		return err
	}
	if !d.nodes[1].hasReceived("node1: " + body) {
		return errors.New("acknowledged, but node2's handler has not seen it")
	}
	d.done("send", "node1 -> node2 %q: handled by node2 and acknowledged, %s including connection setup", body, since(begin))
	return nil
}

func (d *demo) request(ctx context.Context) error {
	const body = "can you hear me?"
	begin := time.Now()
	reply, err := d.nodes[0].Mail.Request(ctx, "node2", "demo", []byte(body))
	if err != nil {
		return err
	}
	if want := strings.ToUpper(body); string(reply) != want {
		return fmt.Errorf("the reply is %q instead of %q", reply, want)
	}
	d.done("request", "node1 -> node2 %q, the reply is %q, %s", body, reply, since(begin))
	return nil
}

func (d *demo) broadcast(ctx context.Context) error {
	const body = "deploy at noon"
	begin := time.Now()
	receipt, err := d.nodes[0].Broadcast.Reliable(ctx, "demo", []byte(body))
	if err != nil {
		return err
	}
	for _, n := range d.nodes[1:] {
		if !slices.Contains(receipt.Handled, n.Name()) || !n.hasReceived("node1: "+body) {
			return fmt.Errorf("%s did not handle it: the receipt lists %v", n.Name(), receipt.Handled)
		}
	}
	d.done("broadcast", "node1 -> everyone %q: handled by %s, %s", body, strings.Join(receipt.Handled, " and "), since(begin))
	return nil
}

func (d *demo) typo(ctx context.Context) error {
	begin := time.Now()
	err := d.nodes[0].Mail.Send(ctx, "node22", "demo", []byte("hello"))
	if !errors.Is(err, cluster.ErrUnknownNode) {
		return fmt.Errorf("a send to node22 failed with %w instead of an unknown node error", err)
	}
	d.done("typo", "node1 -> node22 fails after %s, before anything is sent:", since(begin))
	d.printf("               %v", err)
	return nil
}

func (d *demo) crash(ctx context.Context) error {
	begin := time.Now()
	if err := d.nodes[2].Close(); err != nil {
		return err
	}
	for _, n := range d.nodes[:2] {
		if err := n.waitForStatus(ctx, "node3", cluster.Failed); err != nil {
			return err
		}
	}
	d.done("crash", "node3 is killed: node1 and node2 list it as failed after %s", since(begin))
	return nil
}

func (d *demo) leave(ctx context.Context) error {
	begin := time.Now()
	if err := d.nodes[1].Shutdown(ctx); err != nil {
		return err
	}
	if err := d.nodes[0].waitForStatus(ctx, "node2", cluster.Left); err != nil {
		return err
	}
	d.done("goodbye", "node2 leaves gracefully: node1 lists it as left, not failed, %s", since(begin))
	return nil
}

func (n *node) waitForStatus(ctx context.Context, name string, want cluster.Status) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	has := func() bool {
		m, ok := n.Cluster.Member(name)
		return ok && m.Status == want
	}
	events := n.Cluster.Events(ctx) // subscribe before checking, so that no change is missed
	if has() {
		return nil
	}
	for range events {
		if has() {
			return nil
		}
	}
	return fmt.Errorf("%s does not list %s as %s: %w", n.Name(), name, want, context.Cause(ctx))
}

func (d *demo) closeAll() error {
	var errs []error
	for _, n := range d.nodes {
		errs = append(errs, n.Close())
	}
	return errors.Join(errs...)
}

func (d *demo) done(title, format string, args ...any) {
	mark := "ok"
	if d.Color {
		mark = "\x1b[32mok\x1b[0m"
	}
	d.printf("%s  %-9s  %s", mark, title, fmt.Sprintf(format, args...))
}

func (d *demo) printf(format string, args ...any) {
	fmt.Fprintf(d.Out, format+"\n", args...)
}

func since(begin time.Time) time.Duration {
	t := time.Since(begin)
	switch {
	case t >= time.Second:
		return t.Round(100 * time.Millisecond)
	case t >= time.Millisecond:
		return t.Round(100 * time.Microsecond)
	}
	return t.Round(time.Microsecond)
}
