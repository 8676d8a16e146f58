//go:build integration && unix

package processes

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
)

type providerConfig struct{ Name, Cluster, Seed string }

// provide runs a provider of "work" until standard input is closed. It prints a line for each request before
// replying. On SIGUSR1 it withdraws the name but keeps replying.
func provide(cfg providerConfig) error {
	log := slog.New(slog.DiscardHandler)
	node, err := parley.Start(parley.Config{
		Name: cfg.Name, Bind: "127.0.0.1:0", Seeds: []string{cfg.Seed}, Logger: log,
		Cluster: cluster.Config{Cluster: cfg.Cluster, Profile: cluster.Local},
	})
	if err != nil {
		return err
	}
	defer node.Close()
	work, err := sp.NewReplier(func(_ context.Context, in sp.Inbound) []byte {
		fmt.Printf("did %s\n", in.Body) // one write, unbuffered
		return fmt.Appendf(in.Scratch, "%s by %s", in.Body, cfg.Name)
	}, sp.Config{Logger: log})
	if err != nil {
		return err
	}
	defer work.Close()
	if _, err := work.Offer(node.Cluster, "work"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
	defer cancel()
	if err := node.Join(ctx); err != nil {
		return err
	}
	told := make(chan os.Signal, 1)
	signal.Notify(told, syscall.SIGUSR1) // before "ready", so that no signal is missed
	fmt.Fprintln(os.Stderr, "ready")
	go func() { // runs until the process exits
		for range told {
			if err := node.Cluster.Withdraw("work/rep"); err == nil {
				fmt.Println("withdrawn")
			}
		}
	}()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
	}
	return node.Shutdown(ctx)
}

func (w *follower) start(name string) *harness.Process {
	w.t.Helper()
	cmd := harness.Self(w.t, nil, "provider", providerConfig{name, w.cluster, w.node.Addr()})
	cmd.Stdout = harness.Lines(func(line string) {
		if id, ok := strings.CutPrefix(line, "did "); ok {
			w.did(name, id)
		} else if line == "withdrawn" {
			w.withdrew(name)
		}
	})
	p := harness.Launch(w.t, cmd)
	p.Await("^ready$")
	return p
}
