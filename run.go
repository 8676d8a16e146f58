package parley

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Run joins the cluster, calls ready, and serves until one of the following happens:
//
//   - ctx is done, the process receives SIGTERM or SIGINT, or [Node.Shutdown] is called. Run returns nil.
//   - Another node is running under the same name. The error matches [ErrNameTaken]. A restart fails in the same
//     way until one of the two is stopped or renamed.
//   - [Node.Join] or ready fails. Run returns that error.
//
// Before it returns, Run shuts the node down gracefully within [Config.Grace], or waits for a Shutdown that is
// already in progress. Any work that could not be finished is added to the returned error.
//
// The ready function may be nil. It can return nil immediately, or run the service's main loop. Its context is
// canceled when shutdown starts, for any reason. The node then keeps working until ready returns, for up to
// half of the shutdown timeout, so ready can hand its state over to other nodes before returning. After that,
// the node rejects new messages, but ready can still make calls and publish until the node starts to leave the
// cluster (see [Node.Shutdown]).
func (n *Node) Run(ctx context.Context, ready func(context.Context) error) error {
	if !n.cfg.IgnoreSignals {
		var release context.CancelFunc
		ctx, release = signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
		defer release() // not earlier, because timeout(1) and other tools signal twice
	}
	serving, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go n.mainLoops.run(func() {
		err := n.serve(serving, ready)
		if err != nil {
			stop()
		}
		served <- err
	})
	select {
	case <-serving.Done():
	case <-n.shutdown.started:
	case <-n.Cluster.Done():
	}
	stop()

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.cfg.Grace)
	defer cancel()
	n.beginShutdown(grace, wiring.ShutdownHooks{})
	unfinished := n.shutdown.wait(context.WithoutCancel(ctx))
	var err error
	select {
	case err = <-served:
	default:
		if !errors.As(unfinished, new(mainLoopError)) { // ready has called Shutdown itself
			err = receiveResult(served, n.cfg.Grace/2)
		}
	}
	if lost := n.Cluster.Err(); lost != nil && !errors.Is(err, cluster.ErrNameTaken) {
		err = errors.Join(lost, err)
	}
	return errors.Join(err, unfinished)
}

func receiveResult(served <-chan error, limit time.Duration) error {
	select {
	case err := <-served:
		return err
	case <-time.After(limit):
		return mainLoopError{waited: limit}
	}
}

func (n *Node) serve(ctx context.Context, ready func(context.Context) error) error {
	err := n.Join(ctx)
	if err == nil && ready != nil {
		err = ready(ctx)
	}
	if ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))) {
		return nil
	}
	return err
}

// Join makes the node visible and joins the cluster. It returns once a seed has accepted the node, or once
// every seed has been tried without a response. Join therefore also succeeds on the first node of a cluster.
// Seeds are retried in the background. Until one responds or another node joins, calls whose result depends on the
// rest of the cluster fail with [cluster.ErrNotFetched].
//
// In a cluster of up to 100 members, Join also waits, for less than a second, until every live member lists the
// node. Broadcasts that start afterwards include it. See [cluster.Node.Join].
//
// To require a seed to respond, use [cluster.Node.JoinWait] or [cluster.Node.Join] on n.Cluster. To wait for a
// particular node, use [cluster.Node.WaitForNode].
//
// Join fails if ctx is done, or on an error that retrying cannot fix, such as a gossip key mismatch, a
// rejected certificate or a name conflict.
func (n *Node) Join(ctx context.Context) error {
	_, err := n.Cluster.Bootstrap(ctx)
	return err
}
