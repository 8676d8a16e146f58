// Package dialrace runs staggered connection attempts concurrently and keeps the first that succeeds, as in Happy
// Eyeballs.
package dialrace

import (
	"context"
	"io"
	"time"
)

type Attempt[C io.Closer] struct {
	Run           func(context.Context) (C, error) // must return soon after its context is done
	FallbackDelay time.Duration                    // how long to wait before starting the next attempt in parallel
}

// First starts the attempts in order. Each starts when an earlier one has failed, or when the previous one's
// FallbackDelay has passed. First returns the first connection and the index of its attempt. If all fail, the index
// is -1, and errs holds the errors of the attempts that were started, in order. No attempt is still running when
// First returns.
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
