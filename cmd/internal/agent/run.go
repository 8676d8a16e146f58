package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Defaults of Config.Grace.
const (
	defaultGrace  = 5 * time.Second
	handlersGrace = 40 * time.Second
)

// Run joins the cluster, reports readiness, and reloads the agent for each signal on reloads. The agent shuts down
// when ctx is done, Leave is called, or another node takes its name. Errors are *api.Fault values.
func (a *Agent) Run(ctx context.Context, reloads <-chan os.Signal) error {
	err := a.runUntilStop(ctx, reloads)
	limit := a.grace() + shutdownOvertime
	go a.stop() // if the shutdown hangs, the process exits without it
	if err := awaitStop(a.done, limit, a.disabledStore); err != nil {
		return err
	}
	switch {
	case errors.Is(a.err, cluster.ErrNameTaken):
		return a.nameConflict(a.Cluster.Err())
	case errors.Is(err, cluster.ErrNameTaken):
		return a.nameConflict(errors.Unwrap(err))
	case err != nil:
		return err
	case a.err != nil:
		return api.NewFault(api.CodeInternal, "", fmt.Sprintf("the agent %s did not shut down cleanly: %v", a.Cluster.Name(), describeStop(a.err)), a.err)
	}
	a.cfg.Notice("left")
	return nil
}

func (a *Agent) runUntilStop(ctx context.Context, reloads <-chan os.Signal) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	joined, failed := make(chan error, 1), make(chan error, 1)
	tasks.Go(func() { joined <- a.joinSeeds(ctx) })
	tasks.Go(func() { a.systemd.feedWatchdog(ctx, a.CheckLive) })
	for {
		select {
		case <-reloads:
			a.reload(ctx, api.ReloadOptions{})
		case err := <-joined:
			if ctx.Err() != nil || errors.Is(err, cluster.ErrClosed) {
				continue // shutdown began during the join
			}
			if err != nil {
				return err
			}
			if a.cfg.Joined != nil {
				info, _ := a.Info(ctx) // Info never fails
				a.cfg.Joined(info)
			}
			close(a.ready)
			tasks.Go(func() {
				if err := a.reportReadiness(ctx); err != nil {
					failed <- err
				}
			})
		case err := <-failed:
			return err
		case <-a.Cluster.Done():
			return nil
		case <-ctx.Done():
			a.readyFile.remove()
			a.cfg.Notice("leaving")
			return nil
		}
	}
}

func (a *Agent) nameConflict(err error) error {
	var how string
	if a.Cluster.Identity() == nil { // with an identity, the certificate sets the name and err includes the advice
		how = " (--name)"
	}
	return api.NewFault(api.CodeNameConflict, "", fmt.Sprintf("the agent %s stopped: %v%s", a.Cluster.Name(), err, how), err)
}

func (a *Agent) grace() time.Duration {
	if a.handlers.anyRunning() {
		return cmp.Or(a.cfg.Grace, handlersGrace)
	}
	return cmp.Or(a.cfg.Grace, defaultGrace)
}

// stop rejects new messages, lets listeners finish those in progress, leaves the cluster and closes the agent. Work
// that exceeds the grace period is interrupted. Later calls return immediately.
func (a *Agent) stop() {
	if a.stopped.Swap(true) {
		return
	}
	defer close(a.done)
	a.hub.ExpectShutdown()
	grace := a.grace()
	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	// Remove the ready file before releasing the control socket. After that, the file could belong to the next agent.
	a.systemd.report(stateStopping)
	a.readyFile.remove()
	a.eventHandlers.drain() // before leaving, so that no event handler sees the member list after the leave
	a.stopSharedDelivery()
	a.cancel()
	a.watchers.Wait()
	a.examiner.Close()
	a.topicChecks.close()
	a.hub.Drain()
	a.err = errors.Join(a.Cluster.Err(), a.shutDownNode(ctx, grace), a.lostAtListeners(), a.awaitReaders(ctx, grace))
	a.hub.Close()
	_ = a.parts.Close() // waits until the data directory is released, even if ctx has expired
	a.err = errors.Join(a.err, a.closeSharedOutbox())
	a.logBacklog()
	close(a.left)
	if a.gateway != nil {
		if err := a.gateway.Close(); err != nil {
			a.log.Warn("HTTP gateway not closed cleanly", "err", err)
		}
	}
	a.ports.monitor.Close()
	a.eventHandlers.wait() // before closing the socket, or a command might conclude that the cluster is empty
	// Close the control socket last, because the next agent may start as soon as it is free.
	if err := a.server.Close(); err != nil {
		a.log.Warn("control socket not closed cleanly", "err", err)
	}
	a.handlers.close()
	a.printer.close()
}

// awaitStop waits until done is closed. Once limit has passed, it gives up with an error if disabledStore reports a
// cause. A store whose file was truncated during a transaction can block the shutdown forever.
func awaitStop(done <-chan struct{}, limit time.Duration, disabledStore func() string) error {
	for wait := limit; ; wait = time.Second {
		select {
		case <-done:
			return nil
		case <-time.After(wait):
		}
		if cause := disabledStore(); cause != "" {
			return api.NewFault(api.CodeStorage, "", "the agent is exiting without closing a disabled store: "+cause+"; restart the agent", nil)
		}
	}
}

// describeStop formats a shutdown error as one line, so that the agent's last line of output includes all counts.
func describeStop(err error) string {
	text := strings.ReplaceAll(err.Error(), "\n", "; ")
	if errors.Is(err, context.DeadlineExceeded) {
		text += "; increase --grace to give the shutdown more time"
	}
	return text
}

// shutdownOvertime is how long a shutdown may exceed the grace period in order to count the lost work. Together with
// defaultGrace it stays below the 10 s timeout of "docker stop".
const shutdownOvertime = 3 * time.Second

// shutDownNode shuts the node down gracefully. Interrupting jobs after the grace period is not an error, because their
// senders are notified. Dropping pushes or published messages is an error, because their senders never find out.
func (a *Agent) shutDownNode(ctx context.Context, grace time.Duration) error {
	begun := time.Now()
	err := friend.Of(a.parts).Shutdown(ctx, wiring.ShutdownHooks{
		Drop:     a.hub.Close,
		Drain:    func(working context.Context) { a.drainTunnels(working, begun) },
		Overtime: shutdownOvertime,
	})
	cut, ok := errors.AsType[*parley.ShutdownError](err)
	if !ok {
		return err
	}
	a.cfg.Notice("stopped %s that had not finished within --grace (%s); stored jobs will run again. Increase --grace to let jobs finish",
		display.Count(cut.Handlers, "job"), display.Duration(grace))
	if cut.Lost {
		return err
	}
	a.log.Warn("the shutdown interrupted unfinished work", "err", describeUnfinished(cut.Err))
	return nil
}

type joinedError interface{ Unwrap() []error }

// describeUnfinished describes the mailbox's timeout in terms of --grace instead of a context deadline.
func describeUnfinished(err error) string {
	unfinished, ok := errors.AsType[*wiring.UnfinishedError](err)
	if !ok || unfinished.Cause != context.DeadlineExceeded {
		return err.Error()
	}
	switch err := err.(type) {
	case *unicast.ShutdownError:
		return "--grace expired with " + unfinished.Work
	case joinedError:
		var parts []string
		for _, part := range err.Unwrap() {
			parts = append(parts, describeUnfinished(part))
		}
		return strings.Join(parts, "\n")
	}
	return err.Error()
}

// awaitReaders gives clients the rest of the grace to read the published messages that are queued for them.
func (a *Agent) awaitReaders(ctx context.Context, grace time.Duration) error {
	n, messages := a.hub.AwaitStreams(ctx)
	if n == 0 {
		return nil
	}
	return fmt.Errorf("%s had not read all published messages within --grace (%s), and lost %d that were in transit",
		display.Count(n, "subscriber"), display.Duration(grace), messages)
}

func (a *Agent) lostAtListeners() error {
	n := a.hub.Lost()
	if n == 0 {
		return nil
	}
	return fmt.Errorf("it lost %s whose listener had exited or could not run; stop an agent before its listeners", display.Count(n, "received message"))
}

// Leave shuts the agent down at a client's request. It returns when the node has left the cluster, and the agent
// exits soon after.
func (a *Agent) Leave(ctx context.Context) error {
	go a.stop() // Run waits for it
	select {
	case <-a.left:
	case <-ctx.Done():
		return api.StillLeaving(a.grace()+shutdownOvertime, ctx.Err())
	}
	return a.leaveFault()
}

// leaveFault returns nil if the node has left cleanly. a.left must be closed.
func (a *Agent) leaveFault() error {
	if a.err == nil {
		return nil
	}
	message := "the agent has exited, but did not leave cleanly: " + describeStop(a.err)
	if warning := a.OutboxContents().Warning(); warning != "" {
		message += "; " + warning
	}
	return api.NewFault(api.CodeInternal, "", message, a.err)
}
