package mlnet

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// Each step of a join opens its own connection, which a load balancer may send to a dead backend or back to this node.
// Such a step is repeated by itself. Repeating the whole join could fall into step with a round-robin balancer.

// ErrLoopedBack is the error of an address that is not this node's own, but led only to this node. Unlike after a
// plain ErrSelf, the node keeps trying, because a load balancer may lead elsewhere next time.
var ErrLoopedBack = loopedBackError{}

type loopedBackError struct{}

func (loopedBackError) Error() string        { return wiretext.LedToSelf + " so far" }
func (loopedBackError) Is(target error) bool { return target == seeds.ErrSelf }

// ErrHungUp is cluster.ErrHungUp.
var ErrHungUp = errors.New("closed the connection: it belongs to another cluster or user, is not a Parley node, is still starting, or is overloaded")

// ErrOutrun cancels the attempts to join that are still running some time after the first has succeeded.
var ErrOutrun = errors.New("other seeds responded first")

// ExchangeTrips is the number of round trips allowed for a state exchange. An exchange opens up to three streams of
// three round trips each, and the rest is a margin.
const ExchangeTrips = 12

// joinProgress is shared by the steps of one join at one address.
type joinProgress struct {
	isExplicit  bool // the join is not a background retry, so its failure is reported to a caller
	hasAnswered atomic.Bool
}

type joinProgressKey struct{}

func WithJoinProgress(ctx context.Context, isExplicit bool) context.Context {
	return context.WithValue(ctx, joinProgressKey{}, &joinProgress{isExplicit: isExplicit})
}

// RepeatStep repeats step while it leads back to this node or, during a join, to a dead backend. An address that has
// not answered is probably not a balancer's, so a background retry dials it only once.
func RepeatStep(ctx context.Context, step func() error) error {
	const tries, firstTries = 8, 3
	join, _ := ctx.Value(joinProgressKey{}).(*joinProgress)
	backoff := await.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	hasLoopedBack := false
	for try := 1; ; try++ {
		err := step()
		isDead := sockerr.Refused(err) || sockerr.Reset(err) || err == ErrHungUp || IsPeerClosed(err)
		if join != nil && !isDead {
			join.hasAnswered.Store(true)
		}
		switch {
		case err == ErrLoopedBack:
			hasLoopedBack = true
		case !isDead || join == nil:
			return err
		case !join.hasAnswered.Load() && !(join.isExplicit && sockerr.Refused(err) && try < firstTries):
			return err
		}
		if try == tries && hasLoopedBack {
			return ErrLoopedBack
		}
		if try == tries || isDead && !backoff.Sleep(ctx) {
			return err
		}
	}
}
