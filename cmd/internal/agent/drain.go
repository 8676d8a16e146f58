package agent

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	drainInterval = 200 * time.Millisecond
	drainReadTime = 3 * drainInterval // how long callers that are already waiting have to read the last results
)

// OutboxContents counts what the agent's outboxes store. It also works after the agent has stopped.
func (a *Agent) OutboxContents() api.OutboxContents {
	sum := api.OutboxContents{DataDir: a.dataDir()}
	for _, box := range a.outboxes() {
		b := friend.Of(box).OutboxContents()
		sum.Waiting += b.Waiting
		sum.Delayed += b.Delayed
		sum.Dead += b.Dead
		sum.Results += b.Results
		if b.Disabled != "" {
			sum.Disabled = b.Disabled + "; " + b.Remedy
		}
	}
	return sum
}

// Drain refuses new jobs, waits until the stored ones are delivered, and then stops the agent as Leave does.
//
// The drain fails if ctx is done or timeout expires before all jobs are delivered, if dead letters or unread
// results remain, or if an outbox is disabled. The agent then keeps running and accepts jobs again. The timeout does
// not apply to the shutdown.
func (a *Agent) Drain(ctx context.Context, timeout time.Duration) iter.Seq2[api.DrainProgress, error] {
	return func(yield func(api.DrainProgress, error) bool) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		isWanted := true
		report := func(phase api.DrainPhase, b api.OutboxContents, err error) {
			if isWanted && !yield(api.DrainProgress{Phase: phase, OutboxContents: b}, err) {
				isWanted = false
				cancel()
			}
		}

		a.log.Info("draining the outbox; new jobs are refused", "timeout", timeout)
		err := a.emptyOutboxes(ctx, func(b api.OutboxContents) { report(api.DrainDelivering, b, nil) })
		if err != nil {
			a.log.Warn("the drain did not finish", "err", err)
			report(api.DrainDelivering, a.OutboxContents(), err)
			return
		}
		go a.stop() // Run waits for the shutdown to finish
		for isWanted {
			report(api.DrainLeaving, a.OutboxContents(), nil)
			select {
			case <-a.left:
				report(api.DrainLeft, a.OutboxContents(), a.leaveFault())
				return
			case <-time.After(drainInterval):
			}
		}
	}
}

// emptyOutboxes waits until the outboxes hold no messages. If it returns nil, they refuse new ones permanently.
func (a *Agent) emptyOutboxes(ctx context.Context, report func(api.OutboxContents)) error {
	resume, err := a.refuseJobs(ctx)
	if err != nil {
		return a.drainFault(ctx, a.OutboxContents())
	}
	// report can block if the client process is suspended, so resume accepting jobs as soon as ctx is done.
	keepRefusing := context.AfterFunc(ctx, resume)

	b, readBy := a.OutboxContents(), time.Now().Add(drainReadTime)
	for b.Disabled == "" && ctx.Err() == nil && !a.stopped.Load() {
		if b.Undelivered() > 0 {
			readBy = time.Now().Add(drainInterval + drainReadTime)
		} else if b.Results == 0 || time.Now().After(readBy) {
			break
		}
		report(b)
		await.Sleep(ctx, drainInterval)
		b = a.OutboxContents()
	}
	// New jobs are refused and there are no dead letters to retry, so the outboxes will stay empty.
	if b.Undelivered()+b.Dead+b.Results == 0 && b.Disabled == "" && keepRefusing() {
		return nil
	}
	resume()
	return a.drainFault(ctx, b)
}

// refuseJobs marks the agent as not ready and makes its outboxes refuse new messages until resume is called. Repeated
// calls of resume have no effect.
func (a *Agent) refuseJobs(ctx context.Context) (resume func(), err error) {
	var resumePuts []func()
	a.drains.Add(1)
	resume = sync.OnceFunc(func() {
		for _, f := range resumePuts {
			f()
		}
		a.drains.Add(-1)
	})
	for _, box := range a.outboxes() {
		f, err := friend.Of(box).RefusePuts(ctx)
		if err != nil {
			resume()
			return nil, err
		}
		resumePuts = append(resumePuts, f)
	}
	return resume, nil
}

func (a *Agent) drainFault(ctx context.Context, b api.OutboxContents) *api.Fault {
	name := display.Word(a.Cluster.Name())
	var holding string
	if counts := b.Counts(); counts != "" {
		holding = " with " + counts + " in the outbox"
	}
	state := "is still running and accepts jobs again"
	if a.drains.Load() > 0 {
		state = "is still running, and another drain is in progress"
	}

	code, message := api.CodeCanceled, fmt.Sprintf("the drain was interrupted%s; %s %s", holding, name, state)
	switch {
	case a.stopped.Load():
		code = api.CodeUnreachable
		message = fmt.Sprintf("%s was shut down during the drain%s; restart it and drain it again", name, holding)
	case b.Disabled != "":
		code = api.CodeStorage
		message = fmt.Sprintf("cannot drain %s, which is still running: %s", name, b.Warning())
	case b.Undelivered() == 0 && b.Dead > 0:
		code = api.CodeJobFailed
		message = fmt.Sprintf(`the drain ended%s; %s %s. Retry or remove what "parley outbox ls --dead" lists, or leave without --drain`, holding, name, state)
	case b.Undelivered() == 0 && b.Results > 0 && !errors.Is(ctx.Err(), context.Canceled):
		code = api.CodeJobFailed
		message = fmt.Sprintf(`the drain ended%s; %s %s. Fetch each result, as in "parley outbox result %s". If nothing needs them, leave without --drain`, holding, name, state, a.findUnread(a.ctx))
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		code = api.CodeTimeout
		message = fmt.Sprintf(`the drain timed out%s; %s %s. See why with "parley outbox ls", or increase --timeout`, holding, name, state)
	}
	return api.NewFault(code, "", message, ctx.Err())
}

// findUnread returns the ID of a job with an unread result, or a placeholder.
func (a *Agent) findUnread(ctx context.Context) string {
	for _, box := range a.outboxes() {
		if id := friend.Of(box).FindUnread(ctx); id.Seq != 0 {
			return id.String()
		}
	}
	return "ID"
}
