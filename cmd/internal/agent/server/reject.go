package server

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/control/api"
)

// rejection is the error of a call that the server refuses before the agent sees it.
type rejection struct {
	*api.Fault
	status int // overrides the HTTP status of the fault's code
}

func (r *rejection) Unwrap() error { return r.Fault }

func reject(code api.Code, format string, args ...any) *rejection {
	return &rejection{Fault: api.NewFault(code, "", fmt.Sprintf(format, args...), nil)}
}

func usage(format string, args ...any) *rejection { return reject(api.CodeUsage, format, args...) }

func (r *rejection) withStatus(status int) *rejection {
	r.status = status
	return r
}

func isRejection(err error) bool { return errors.As(err, new(*rejection)) }

func httpStatus(err error, f *api.Fault) int {
	if r, ok := errors.AsType[*rejection](err); ok && r.status != 0 {
		return r.status
	}
	return f.HTTPStatus()
}

// asFault returns the Fault in err, or wraps err in an internal one. Do not send the result to a caller; use
// apiCall.fault for that.
func asFault(err error) *api.Fault {
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return f
	}
	return api.NewFault(api.CodeInternal, "", err.Error(), err)
}

// fault returns a new Fault that reports err to the caller in the wording w. Every error of a route, stream or
// session passes through it, so it is the one place that removes suggestions for callers with scopes.
//
// If the call carried a message, a rejection is NOT DELIVERED and an unexpected error is UNKNOWN.
func (c *apiCall) fault(err error, isMessage bool, w api.Wording) *api.Fault {
	f := asFault(err)
	if c.rights.IsScoped() {
		f = f.WithoutSuggestion()
	}
	if c.gateway != nil {
		f = c.gateway.noteFault(f)
	}
	f = f.In(w)
	switch {
	case isMessage && isRejection(err):
		f.Outcome = api.NotDelivered
	case isMessage && !errors.As(err, new(*api.Fault)):
		f.Outcome = api.Unknown
	case !isMessage && !w.IsCommand:
		f.Outcome = ""
	}
	if !w.IsCommand {
		f.Exit = 0
	}
	return f
}
