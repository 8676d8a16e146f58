//go:build integration

package chaos_test

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// scribble overwrites a buffer that the caller owns again, to expose code that still uses it.
func scribble(body []byte) {
	for i := range body {
		body[i] = 0xee
	}
}

// parts splits a message into one to four parts, some of which may be empty.
func parts(rnd *rand.Rand, body []byte) (all [][]byte) {
	for range rnd.IntN(4) {
		n := rnd.IntN(len(body) + 1)
		all = append(all, body[:n])
		body = body[n:]
	}
	return append(all, body)
}

// ask sends a request with either Request or Do, at random. The reply may be stored in replyBuf.
func ask(ctx context.Context, rnd *rand.Rand, q *sp.RequestConn, body, replyBuf []byte, deadline time.Time) ([]byte, error) {
	if deadline.IsZero() && rnd.IntN(2) == 0 {
		return q.Request(ctx, body)
	}
	n := rnd.IntN(len(body) + 1)
	x := sp.Exchange{Head: body[:n], Body: body[n:], Deadline: deadline}
	if rnd.IntN(2) == 0 {
		x.Reply = replyBuf[:0]
	}
	err := q.Do(ctx, &x)
	return x.Reply, err
}
