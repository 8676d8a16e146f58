package server

import (
	"errors"
	"fmt"
	"strings"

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

// httpStatus returns the status of the response that reports err as f.
func httpStatus(err error, f *api.Fault) int {
	if r, ok := errors.AsType[*rejection](err); ok && r.status != 0 {
		return r.status
	}
	return f.HTTPStatus()
}

// asFault returns a new Fault that reports err. If the call carried a message, a
// rejection is NOT DELIVERED and an unexpected error is UNKNOWN.
func asFault(err error, message bool) *api.Fault {
	f := api.NewFault(api.CodeInternal, "", err.Error(), err)
	if known, ok := errors.AsType[*api.Fault](err); ok {
		*f = *known
	} else if message {
		f.Outcome = api.Unknown
	}
	if message && isRejection(err) {
		f.Outcome = api.NotDelivered
	}
	f.Message = strings.ToValidUTF8(f.Message, "\uFFFD")
	return f
}

// programFault is asFault for a client that has no command line.
func programFault(err error, message bool, w api.Wording) *api.Fault {
	f := asFault(err, message)
	f.Message = strings.ToValidUTF8(f.MessageIn(w), "\uFFFD")
	f.Exit, f.Reason = 0, ""
	if !message {
		f.Outcome = ""
	}
	return f
}
