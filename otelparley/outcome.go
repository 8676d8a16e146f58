package otelparley

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

const (
	statusOK            = "OK"
	statusNotDelivered  = "NOT_DELIVERED"
	statusUnknown       = "UNKNOWN"
	statusHandlerFailed = "HANDLER_FAILED"
	statusIncomplete    = "INCOMPLETE"
)

var errPanic = errors.New("the handler panicked")

// callOutcome returns fallback for an error that does not report an outcome.
func callOutcome(err error, fallback string) string {
	e, isUnicast := errors.AsType[*parley.Error](err)
	switch {
	case err == nil:
		return statusOK
	case has[*broadcast.PartialError](err), errors.Is(err, parley.ErrIncomplete) && !errors.Is(err, parley.ErrNoSubscribers):
		return statusIncomplete
	case isUnicast && e.Outcome == parley.Unknown, errors.Is(err, outbox.ErrUncertain):
		return statusUnknown
	case isUnicast && e.Outcome == parley.HandlerFailed, has[*unicast.RemoteError](err):
		return statusHandlerFailed
	}
	return fallback
}

// handlerOutcome follows the rules of [unicast.Handler]. Subscriptions and open streams cannot decline a message.
func handlerOutcome(ctx context.Context, op string, err error) string {
	switch {
	case err == nil:
		return statusOK
	case op != "publish" && op != "stream" && unicast.IsRejection(err), op == "put" && errors.Is(err, parley.ErrNotNow):
		return statusNotDelivered
	case errors.Is(err, ctx.Err()) && !has[*parley.Failure](err), errors.Is(err, unicast.ErrNoResult) && !has[*parley.Error](err):
		return statusUnknown
	}
	return statusHandlerFailed
}

func errorType(err error) string {
	remote, isRemote := errors.AsType[*unicast.RemoteError](err)
	switch {
	case err == errPanic, isRemote && remote.Panic:
		return "panic"
	case has[*parley.Failure](err): // its code is unbounded, and chosen by the peer
		return "failure"
	case errors.Is(err, parley.ErrNoListener):
		return "no_listener"
	case errors.Is(err, parley.ErrBusy):
		return "busy"
	case errors.Is(err, parley.ErrNotNow):
		return "not_now"
	case errors.Is(err, parley.ErrForbidden):
		return "forbidden"
	case errors.Is(err, parley.ErrUnknownNode), errors.Is(err, parley.ErrEmptyGroup), errors.Is(err, parley.ErrNoSubscribers):
		return "no_receiver"
	case errors.Is(err, parley.ErrLeft), errors.Is(err, parley.ErrFailed):
		return "node_down"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, unicast.ErrStreamTimeout):
		return "timeout"
	case errors.Is(err, context.Canceled), errors.Is(err, unicast.ErrStreamClosed), errors.Is(err, unicast.ErrStreamReset):
		return "canceled"
	}
	return other
}

func has[E error](err error) bool { return errors.As(err, new(E)) }
