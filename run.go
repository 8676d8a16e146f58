package parley

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// Run joins the cluster, calls ready, and serves until one of these happens:
//
//   - ctx ends, SIGTERM or SIGINT arrives, or [Node.Shutdown] is called: Run returns nil.
//   - A later instance takes the name: the error matches [cluster.ErrNameTaken].
//     Do not restart then, or the two instances displace each other for ever.
//   - [Node.Join] or ready fails: Run returns that error.
//
// Run then shuts the node down within [Config.Grace], or waits for the Shutdown
// that was called. It adds to the error what could not be finished.
//
// ready may be nil. It may return nil at once, or be the main loop of the
// service. Its context ends when the node is to stop. Whatever stops the node,
// it keeps working until ready returns, for at most half of the shutdown's time.
// So ready can hand its state to other nodes at its end. After that half the node rejects
// new messages, and ready can still call and publish for as long as handlers can.
func (n *Node) Run(ctx context.Context, ready func(context.Context) error) error {
	if !n.cfg.IgnoreSignals {
		var release context.CancelFunc
		ctx, release = signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)
		defer release() // only at the end: timeout(1) and others signal twice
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
	case <-n.shutdown.begun:
	case <-n.Cluster.Done():
	}
	stop()

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.cfg.Grace)
	defer cancel()
	n.beginShutdown(grace)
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

// receiveResult waits for the result of a main loop.
func receiveResult(served <-chan error, limit time.Duration) error {
	select {
	case err := <-served:
		return err
	case <-time.After(limit):
		return mainLoopError{waited: limit}
	}
}

// serve joins and calls ready. It is no error when either is interrupted by the end of ctx.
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

// Join makes the node visible and returns when it is ready: a seed has accepted
// it, or all seeds were tried once and none answered. So the first node of a
// cluster is ready, too. Seeds are retried in the background.
//
// To wait for a particular node, use [cluster.Node.WaitForNode].
//
// Join fails when ctx ends, and for causes that a retry does not mend, such as
// another gossip key, a rejected certificate or a name that is taken.
func (n *Node) Join(ctx context.Context) error {
	_, err := n.Cluster.Bootstrap(ctx)
	return err
}
