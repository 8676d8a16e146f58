package sharedoutbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// maxCallTime limits the retries of one call. It is well below the time for which the host deduplicates a repeated
// Put.
const maxCallTime = time.Hour

// failure describes the unsuccessful attempts of a call.
type failure struct {
	cause       error // an *api.Fault if the host replied
	mayHaveRun  bool  // the host may have executed one of the attempts
	interrupted bool  // the caller has canceled the call
}

// call sends req until the host executes or rejects it. The reply is never nil.
func (c *Client) call(ctx context.Context, req *request) (*reply, error) {
	frame, err := encodeFrame(req, req.payload)
	if err != nil {
		return new(reply), c.explain(req, failure{cause: err})
	}
	ctx, cancel := context.WithTimeout(ctx, maxCallTime)
	defer cancel()
	// This call cannot be repeated, so first check that the leader is still there.
	if !req.isIdempotent() && c.finder.hasChoice() {
		if _, err := c.call(ctx, &request{Op: opPing}); err != nil && ctx.Err() != nil {
			return new(reply), c.explain(req, failure{cause: c.finder.explain(), interrupted: ctx.Err() == context.Canceled})
		}
	}
	backoff := await.Backoff{Min: 20 * time.Millisecond, Max: 500 * time.Millisecond}
	var failed failure
	for {
		r, err := c.attempt(ctx, frame)
		if err == nil {
			return r, nil
		}
		failed.mayHaveRun = failed.mayHaveRun || mayHaveRun(req, err)
		if failed.cause == nil || ctx.Err() == nil { // prefer an earlier error to one that the deadline caused
			failed.cause = err
		}
		isSafe := req.isIdempotent() || !failed.mayHaveRun
		if !isSafe || !isTransient(err) || !backoff.Sleep(ctx) {
			failed.interrupted = ctx.Err() == context.Canceled
			if isSafe && isTransient(err) && c.finder.hasChoice() {
				failed.cause = c.finder.explain() // the probes of all servers give a better explanation
			}
			return new(reply), c.explain(req, failed)
		}
	}
}

// attempt sends a request once, to the node that is believed to serve the outbox.
func (c *Client) attempt(ctx context.Context, frame []byte) (*reply, error) {
	route, err := c.finder.await(ctx)
	if err != nil {
		return nil, err
	}
	attempt, done := c.finder.watch(ctx, route)
	defer done()
	r, err := c.exchange(attempt, route.host, frame)
	if r != nil && !isTransient(err) {
		c.finder.served(route, r.Generation)
	} else if isTransient(err) && ctx.Err() == nil {
		c.finder.failed(route, err)
	}
	return r, err
}

// exchange sends frame to host, and returns its reply. A redirect or fault in the reply is also returned as the error.
func (c *Client) exchange(ctx context.Context, host string, frame []byte) (*reply, error) {
	answer, err := c.transport.RequestReserved(ctx, host, protocol.TopicSharedOutbox, frame)
	if err != nil {
		return nil, err
	}
	r, err := parseReply(answer)
	if err != nil {
		return nil, fmt.Errorf("its reply is malformed: %w", err)
	}
	switch {
	case r.Redirect != nil:
		return r, r.Redirect
	case r.Fault != nil:
		return r, r.Fault
	}
	return r, nil
}

func isRedirect(err error) bool { return errors.As(err, new(*redirect)) }

func mayHaveRun(req *request, err error) bool {
	if isRedirect(err) {
		return false
	}
	if fault, ok := errors.AsType[*api.Fault](err); ok {
		// Only a Put's fault has an outcome. For other calls, CodeUnavailable may mean an interrupted commit.
		return fault.Outcome == api.Unknown || req.Op != opPut && fault.Code == api.CodeUnavailable
	}
	failure, ok := errors.AsType[*unicast.Error](err)
	return !ok || failure.Outcome != unicast.NotDelivered
}

// isTransient reports whether a later attempt may succeed. That includes a node that does not serve the outbox, because
// it may be starting.
func isTransient(err error) bool {
	if isRedirect(err) {
		return true
	}
	if fault, ok := errors.AsType[*api.Fault](err); ok {
		return fault.Code == api.CodeUnavailable
	}
	failure, ok := errors.AsType[*unicast.Error](err)
	return ok && failure.Outcome != unicast.HandlerFailed && !errors.Is(err, unicast.ErrClosed) && !errors.As(err, new(*codec.LimitError))
}

// explain returns the fault of a failed call. The fault's outcome covers all attempts, because one whose reply was lost
// may have succeeded even if a later one was rejected.
func (c *Client) explain(req *request, failed failure) *api.Fault {
	outcome := ""
	if failed.mayHaveRun && req.changesOutbox() {
		outcome = api.Unknown
	} else if req.Op == opPut {
		outcome = api.NotDelivered
	}
	outboxAt := strings.Join(c.servers, ",")
	where := "the shared outbox at " + outboxAt
	fault, hasReplied := errors.AsType[*api.Fault](failed.cause)
	code, why, next := diagnose(failed, outboxAt)
	if code == api.CodeUnavailable {
		where += " is unavailable"
	}
	if hasReplied && fault.Outcome == outcome {
		return fault.Prefixed(where + ": ")
	}
	if hasReplied && fault.Code == api.CodeRefused { // the host has not passed the call to its store
		f := fault.Prefixed(describe(req, outcome) + ": " + where + ": ")
		f.Outcome = outcome
		return f
	}
	if req.Op == opPut && outcome == api.Unknown {
		next = api.Advise("%s. A job that is resent with the same %s is stored only once", next, api.OptionKey)
	}
	// Do not wrap the cause. Callers would mistake the host's absence for that of the job's receiver.
	return api.Explain(code, outcome, describe(req, outcome)+": "+where+": "+why, next, nil)
}

func diagnose(failed failure, outboxAt string) (code api.Code, why string, next api.Advice) {
	err := failed.cause
	if failure, ok := errors.AsType[*unicast.Error](err); ok {
		err = failure.Err
	}
	code, why = api.CodeUnavailable, err.Error()
	next = api.Advise("check that node with %s, and try again", api.Command("doctor"))
	if to, ok := errors.AsType[*redirect](err); ok {
		next = api.Advise("%s", to.Remedy)
	}
	var refusal cluster.Refusal
	if lookup, ok := errors.AsType[*cluster.LookupError](err); ok {
		refusal = lookup.Refusal
	}
	switch fault, hasReplied := errors.AsType[*api.Fault](err); {
	case failed.interrupted:
		code, why, next = api.CodeCanceled, "the call was interrupted", api.Advise("retry if it is still needed")
	case hasReplied && fault.Outcome == api.NotDelivered && failed.mayHaveRun:
		code, why = fault.Code, fmt.Sprintf("one attempt got no reply, and a later one failed with the code %s", fault.Code)
	case hasReplied:
		code, why = fault.Code, cmp.Or(fault.Reason, fault.Message)
	case errors.Is(err, unicast.ErrClosed):
		code, why, next = api.CodeUnreachable, "this agent is shutting down", api.Advise("restart it with %s", api.Command("agent"))
	case errors.As(err, new(*codec.LimitError)):
		code, next = api.CodeTooLarge, api.Advise("send a smaller job")
	case errors.Is(err, unicast.ErrNoListener):
		why, next = "that node does not host one", api.Advise("restart it with --outbox-at %s, after upgrading it if necessary", outboxAt)
	case refusal.Node != "": // a peer rejects this node, so the host may be healthy
		why, next = "this node cannot reach it, and "+refusal.Node+" "+refusal.Reason, api.Advise("%s", refusal.Remedy)
	case errors.Is(err, wiring.ErrPartialView):
		why, next = wiring.WhyPartial(err), api.Advise("check this machine's network and the members")
	case errors.Is(err, cluster.ErrUnknownNode):
		why, next = "this agent knows no node of that name", api.Advise("start that node, or compare --outbox-at with %s", api.Command("members"))
	case errors.Is(err, cluster.ErrLeft):
		why, next = "that node has left the cluster", api.Advise("start it again")
	case errors.Is(err, cluster.ErrFailed):
		why = "that node is down or unreachable"
	case errors.Is(err, context.DeadlineExceeded):
		why = "that node did not respond in time"
	}
	return code, why, next
}

// describe returns the beginning of a fault's message.
func describe(req *request, outcome string) string {
	job, verb := "the job "+display.Word(req.ID), ""
	switch {
	case req.Op == opPut:
		job, verb = "the job for "+display.Word(req.Message.To), "stored"
	case req.Op == opRetry, req.Action == api.JobRetry:
		verb = "retried"
	case req.changesOutbox():
		verb = "canceled"
	case req.ID != "":
		return "cannot read " + job
	default:
		return "cannot list the group jobs"
	}
	switch outcome {
	case api.Unknown:
		return fmt.Sprintf("%s may or may not have been %s (%s)", job, verb, outcome)
	case api.NotDelivered:
		return fmt.Sprintf("%s was not %s (%s)", job, verb, outcome)
	}
	return job + " was not " + verb
}
