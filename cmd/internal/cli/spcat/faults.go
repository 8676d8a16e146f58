package spcat

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

func (s *socketRun) attachFault(a address, err error) error {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	what := "connect to"
	switch {
	case a.listen && a.url == "":
		what = "offer"
	case a.listen:
		what = "listen on"
	}
	return command.Usage("cannot %s %s: %s", what, a, reasonOf(err))
}

func (s *socketRun) explain(ctx context.Context, err error) error {
	var (
		fault   *api.Fault
		timeout *TimeoutError
		long    *TooLongError
		limit   *sp.LimitError
		name    *codec.NameError
		url     *sp.URLError
	)
	switch {
	case err == nil, errors.As(err, &fault):
		return err
	case errors.As(err, &timeout):
		if s.ask != nil && errors.Is(err, sp.ErrNotSent) {
			return api.NewFault(api.CodeTimeout, api.NotDelivered, fmt.Sprintf("no provider accepted the request within %v (%s)%s; raise --recv-timeout to wait longer",
				timeout.Time, api.NotDelivered, s.connectionState(1)), err)
		}
		flag := "--recv-timeout"
		if timeout.Sending {
			flag = "--send-timeout"
		}
		return api.NewFault(api.CodeTimeout, "", fmt.Sprintf("%s within %v%s; raise %s to wait longer",
			timeout.What, timeout.Time, s.connectionState(1), flag), err)
	case errors.As(err, &long):
		return tooLarge(long)
	case errors.As(err, &limit):
		return api.NewFault(api.CodeTooLarge, api.NotDelivered, fmt.Sprintf("%v (%s); you can raise it up to %d with --recv-maxsz on both sides", limit, api.NotDelivered, sp.HardMaxMessage), err)
	case errors.As(err, &name), errors.As(err, &url):
		return command.Usage("%v", err)
	case errors.Is(err, sp.ErrPanicked):
		return api.NewFault(api.CodeHandlerFailed, api.HandlerFailed, err.Error(), err)
	case errors.Is(err, sp.ErrConnectionLost):
		return api.NewFault(api.CodeNoReply, api.Unknown, fmt.Sprintf("%s (%s); retry only if it is safe to handle the message twice", reasonOf(err), api.Unknown), err)
	case ctx.Err() != nil:
		return err
	}
	return api.NewFault(api.CodeInternal, "", err.Error(), err)
}

// reasonOf returns an error's text without the operation and the address, if the error supports that.
func reasonOf(err error) string {
	var r wiring.Reasoner
	if errors.As(err, &r) {
		return r.Reason()
	}
	return err.Error()
}
