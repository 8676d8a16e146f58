package dial

import (
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// What the other end of a connection answers.
var (
	ErrRefused  = errors.New("it refuses to relay this connection (see its log)")
	errHungUp   = errors.New("the gossip port closed the connection: the node has restarted, is starting, or is overloaded")
	errRelayOff = errors.New("relaying is disabled on that node; enable it")
)

// Why a leaf is not reached.
var (
	ErrNoHome       = errors.New("this node is a leaf that currently has no home")
	errLeafGone     = errors.New("the node is a leaf that is not connected to any home")
	errNoCallBack   = fmt.Errorf("the leaf did not call back within %v", requestTime)
	errStalled      = errors.New("the leaf's last callback stalled, so a home relays for a few seconds")
	errNotDirect    = errors.New("the node is a leaf that cannot be reached directly from here, and relaying is off")
	errLeafUnshared = errors.New("the node is a leaf and does not share that service; a leaf's plain endpoints are unreachable")
)

// errUntried is the result of a way that is not worth a word.
var errUntried = errors.New("no route is known")

// viaError is the failure of a way through a third node. It hides its cause: a relay's refused port says nothing
// about the node behind it.
type viaError struct {
	via string
	err error
}

func (e *viaError) Error() string { return fmt.Sprintf("via %s: %v", e.via, mlnet.Cause(e.err)) }

func (e *viaError) Is(target error) bool {
	return (target == underlay.ErrRelayFull || target == underlay.ErrNoRoute || target == errRelayOff) && errors.Is(e.err, target)
}

// failedVia wraps an error that is not the last word of the node that was dialed.
func failedVia(via string, err error) error {
	if err == nil || err == underlay.ErrDirect || err == errNotDirect {
		return err
	}
	return &viaError{via, err}
}

// summarize returns the first error of a race, with the most useful of the others.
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
			// Callers test for this one, so it must not be left out.
			other = err
		}
	}
	return fmt.Errorf("%w; %w", mlnet.Cause(errs[0]), other)
}
