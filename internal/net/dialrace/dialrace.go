// Package dialrace runs staggered connection attempts concurrently and keeps the first that succeeds, as in Happy
// Eyeballs.
package dialrace

import (
	"context"
	"io"
	"time"
)

// Attempt is one way to get a connection.
type Attempt[C io.Closer] struct {
	Run           func(context.Context) (C, error) // returns soon after its context has ended
	FallbackDelay time.Duration                    // after which the next attempt begins beside it
}

// First begins the attempts in order: each when an earlier one has failed, or the last has used up its patience.
// It returns the first connection and the index of its attempt. If there is none, the index is -1, and errs has
// the errors of the attempts that were begun, in their order. No attempt runs when First returns.
func First[C io.Closer](ctx context.Context, attempts []Attempt[C]) (conn C, winner int, errs []error) {
	type result struct {
		index int
		conn  C
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	winner = -1
	for running := 0; ; {
		var fallback <-chan time.Time
		if next := len(errs); next < len(attempts) && (next == 0 || ctx.Err() == nil) {
			errs = append(errs, nil)
			running++
			go func() {
				conn, err := attempts[next].Run(ctx)
				results <- result{next, conn, err}
			}()
			fallback = time.After(attempts[next].FallbackDelay)
		}
		if running == 0 {
			return conn, winner, errs
		}
		select {
		case <-fallback:
		case r := <-results:
			running--
			switch {
			case r.err != nil:
				errs[r.index] = r.err
			case winner >= 0:
				_ = r.conn.Close()
			default:
				conn, winner = r.conn, r.index
				cancel()
			}
		}
	}
}
