package dial

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/net/dialrace"
)

// redialGap is the time between fresh dials of a silent address. Each sends a SYN at once, and one after a second.
const redialGap = 2 * time.Second

// timedConn is a connection, and how long its dial took.
type timedConn struct {
	net.Conn
	took time.Duration
}

// connect makes a TCP connection for q by dial.
//
// The kernel repeats a SYN after ever longer pauses, so a dial that has much time, as one to a far member, would notice
// a repaired link seconds late. Fresh dials therefore run beside it, one at a time. The first goes on, since the
// answer may only be slow, and its error is the one that counts.
func connect(ctx context.Context, q Request, dial func(context.Context) (net.Conn, error)) (net.Conn, time.Duration, error) {
	timed := func(ctx context.Context) (timedConn, error) {
		begun := time.Now()
		conn, err := dial(ctx)
		return timedConn{conn, time.Since(begun)}, err
	}
	if q.To.Leaf { // silence is usual at its addresses, and it has other ways
		c, err := timed(ctx)
		return c.Conn, c.took, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	patient := func(ctx context.Context) (timedConn, error) {
		defer cancel()
		return timed(ctx)
	}
	fresh := func(ctx context.Context) (timedConn, error) {
		for ctx.Err() == nil {
			turn, endTurn := context.WithTimeout(ctx, redialGap)
			c, err := timed(turn)
			if err == nil {
				endTurn()
				return c, nil
			}
			<-turn.Done()
			endTurn()
		}
		return timedConn{}, ctx.Err()
	}
	c, winner, errs := dialrace.First(ctx, []dialrace.Attempt[timedConn]{{Run: patient, Patience: redialGap}, {Run: fresh}})
	if winner < 0 {
		return nil, 0, errs[0]
	}
	return c.Conn, c.took, nil
}
