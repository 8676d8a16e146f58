package dial

import (
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

var (
	ErrRefused  = errors.New("it refuses to relay this connection (see its log)")
	errHungUp   = errors.New("the gossip port closed the connection: the node has restarted, is starting, or is overloaded")
	errRelayOff = errors.New("relaying is disabled on that node; enable it")
)

var (
	ErrNoHome       = errors.New("this node is a leaf that currently has no home")
	errLeafGone     = errors.New("the node is a leaf that is not connected to any home")
	errNoCallBack   = fmt.Errorf("the leaf did not call back within %v", requestTime)
	errStalled      = errors.New("the leaf's last callback stalled, so a home relays for a few seconds")
	errNotDirect    = errors.New("the node is a leaf that cannot be reached directly from here, and relaying is off")
	errLeafUnshared = errors.New("the node is a leaf and does not share that service; a leaf's plain endpoints are unreachable")
)

// errUntried means that a route was not attempted. It is omitted from error messages.
var errUntried = errors.New("no route is known")

// viaError reports the failure of a route through an intermediary. It hides most causes from errors.Is, because a
// refused connection at a relay says nothing about the target.
type viaError struct {
	via string
	err error
}

func (e *viaError) Error() string { return fmt.Sprintf("via %s: %v", e.via, mlnet.Cause(e.err)) }

func (e *viaError) Is(target error) bool {
	return (target == underlay.ErrRelayFull || target == underlay.ErrNoRoute || target == errRelayOff) && errors.Is(e.err, target)
}

// failedVia does not wrap an error that describes the target and not the intermediary.
func failedVia(via string, err error) error {
	if err == nil || err == underlay.ErrDirect || err == errNotDirect {
		return err
	}
	return &viaError{via, err}
}

func summarize(errs []error) error {
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == errUntried })
	errs = slices.Compact(errs)
	switch len(errs) {
	case 0:
		return errUntried
	case 1:
		return errs[0]
	}
	other := errs[1]
	for _, err := range errs[2:] {
		if errors.Is(err, underlay.ErrRelayFull) {
			// Callers test for ErrRelayFull, so it must be included.
			other = err
		}
	}
	return fmt.Errorf("%w; %w", mlnet.Cause(errs[0]), other)
}
