// Command pipeline spreads jobs over a changing set of workers (SP PUSH and PULL). A
// producer pushes to the nodes that offer the name "jobs".
//
//	go run ./examples/pipeline produce node1
//	go run ./examples/pipeline work node2 --join 127.0.0.1:7946
//	go run ./examples/pipeline work node3 --join 127.0.0.1:7946
//
// The CLI equivalent, on two hosts that each run an agent:
//
//	parley sp pull --listen jobs
//	seq 100 | parley sp push --dial jobs --interval 0.2
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/sp"
)

var (
	flags       = flag.NewFlagSet("pipeline produce|work NAME", flag.ExitOnError)
	join        = flags.String("join", "", "`address` of a node to join")
	bind        = flags.String("bind", "", "`address` for gossip (default 127.0.0.1:7946, with --join a free port)")
	clusterName = flags.String("cluster", os.Getenv("PARLEY_CLUSTER"), "`name` of the cluster; nodes of other clusters are ignored")
	count       = flags.Int("count", 100, "produce: how many jobs")
	interval    = flags.Duration("interval", 200*time.Millisecond, "produce: `time` between two jobs")
	effort      = flags.Duration("effort", 300*time.Millisecond, "work: `time` that a job takes")
)

func main() {
	if len(os.Args) < 3 || os.Args[1] != "produce" && os.Args[1] != "work" {
		flags.Usage()
		os.Exit(2)
	}
	flags.Parse(os.Args[3:])
	slog.SetLogLoggerLevel(slog.LevelWarn) // hide joins and leaves
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "pipeline:", err)
		os.Exit(1)
	}
}

func run(role, name string) error {
	cfg := parley.Config{
		Name: name, Bind: *bind,
		Grace: 80 * time.Second, // half of it is for finishing jobs
		// The Local profile is tuned for loopback. Omit it on a real network.
		Cluster: cluster.Config{Cluster: *clusterName, Profile: cluster.Local},
	}
	if *join != "" {
		cfg.Seeds, cfg.Bind = []string{*join}, cmp.Or(*bind, "127.0.0.1:0")
	}
	node, err := parley.Start(cfg)
	if err != nil {
		return err
	}
	defer node.Close()
	if role == "produce" {
		return produce(node)
	}
	return work(node)
}

func produce(node *parley.Node) error {
	jobs, err := sp.FollowPusher(node.Cluster, "jobs", sp.Config{})
	if err != nil {
		return err
	}
	defer jobs.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	// Run joins the cluster. It cancels ctx on SIGTERM or Ctrl-C, or if another node takes the name.
	return node.Run(ctx, func(ctx context.Context) error {
		defer stop() // the node leaves when the work is done
		if *join == "" {
			fmt.Println(node.Name(), "listens on", node.Addr())
		}
		tick := time.NewTicker(*interval)
		defer tick.Stop()
		sent := 0
		for sent < *count && ctx.Err() == nil {
			err := jobs.Send(ctx, fmt.Append(nil, "job ", sent+1)) // it waits while there is no worker
			switch {
			case err == nil:
				sent++
				fmt.Println("sent job", sent)
			case ctx.Err() == nil:
				return err
			}
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
		// Send only queues a job. Exiting without Shutdown could lose it.
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		if err := jobs.Shutdown(ending); err != nil {
			return err
		}
		fmt.Println("the workers have all", sent)
		return nil
	})
}

func work(node *parley.Node) error {
	var done atomic.Int64 // jobs from different producers run concurrently
	jobs, err := sp.NewPuller(func(ctx context.Context, in sp.Inbound) {
		select {
		case <-time.After(*effort):
			fmt.Println("did", string(in.Body))
			done.Add(1)
		case <-ctx.Done(): // the Puller was closed
		}
	}, sp.Config{})
	if err != nil {
		return err
	}
	defer jobs.Close()
	if _, err := jobs.Offer(node.Cluster, "jobs"); err != nil {
		return err
	}
	return node.Run(context.Background(), func(ctx context.Context) error {
		if *join == "" {
			fmt.Println(node.Name(), "listens on", node.Addr())
		}
		fmt.Println(node.Name(), "waits for jobs")
		<-ctx.Done()
		// Withdraw the name and finish the jobs that have arrived.
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		err = jobs.Shutdown(ending)
		fmt.Println(node.Name(), "did", done.Load(), "jobs")
		return err
	})
}
