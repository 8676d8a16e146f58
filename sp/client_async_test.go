package sp_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// A recipient receives a copy of the reply, or nil after a failure.
type recipient chan []byte

func (r recipient) Replied(reply []byte, _ *flush.Batch) { r <- append([]byte{}, reply...) }
func (r recipient) Failed()                              { r <- nil }

func begin(t *testing.T, conn *sp.RequestConn, body []byte) (wiring.AsyncRequest, recipient) {
	t.Helper()
	var q wiring.AsyncRequest
	result := make(recipient, 2)
	if !friend.Of(conn).Begin(&q, nil, body, 0, result) {
		t.Fatal("Begin returned false, want true")
	}
	return q, result
}

// newDeferringReplier returns a Replier that passes each request to the test to answer.
func newDeferringReplier(t *testing.T, cfg sp.Config) (*sp.Replier, chan wiring.Later) {
	owed := make(chan wiring.Later, 64)
	friend.Of(&cfg).Detaches = true
	return newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		later, _, _ := friend.Of(&in).Later(&in)
		owed <- later
		return nil
	}, cfg), owed
}

// Replies wait while the queue is full, and must not retain the caller's buffer.
func TestLaterRepliesWaitForQueueCapacity(t *testing.T) {
	cfg := quiet(sp.Config{QueueBytes: 64 << 10})
	rep, owed := newDeferringReplier(t, cfg)
	conn := newRequester(t, rep.URL(), cfg)
	var results []recipient
	var duties []wiring.Later
	for range 20 {
		_, result := begin(t, conn, nil)
		friend.Of(conn).Flush()
		results, duties = append(results, result), append(duties, testwait.Receive(t, "the request", owed))
	}
	var b flush.Batch
	body := make([]byte, 40<<10)
	for i, later := range duties {
		body[len(body)-1] = byte(i)
		later.Reply([]byte("h"), body, &b)
	}
	b.Flush()
	for i, result := range results {
		if reply := testwait.Receive(t, "the reply", result); len(reply) != 1+len(body) || reply[len(body)] != byte(i) {
			t.Errorf("reply %d has the wrong length or last byte", i)
		}
	}
	testwait.For(t, "no reply is pending", func() bool { return rep.Stats().Handling == 0 })
}

func TestPendingLaterCountsAgainstInFlightAndDelaysShutdown(t *testing.T) {
	rep, owed := newDeferringReplier(t, quiet(sp.Config{InFlight: 1}))
	conn := newRequester(t, rep.URL(), quiet(sp.Config{}))
	_, result := begin(t, conn, nil)
	friend.Of(conn).Flush()
	later := testwait.Receive(t, "the request", owed)
	if _, err := conn.Request(within(t, 50*time.Millisecond), nil); !errors.Is(err, context.DeadlineExceeded) || len(owed) > 0 {
		t.Errorf("request beyond InFlight: got %v and %d more handlers, want a timeout and 0", err, len(owed))
	}
	ended := make(chan error, 1)
	go func() { ended <- rep.Shutdown(within(t, soon)) }()
	testwait.For(t, "the listener is closed", func() bool {
		other, err := sp.DialRequestConn(t.Context(), rep.URL(), quiet(sp.Config{}))
		if err == nil {
			other.Close()
		}
		return err != nil
	})
	later.Reply([]byte("late"), nil, nil)
	if reply, err := testwait.Receive(t, "the reply", result), <-ended; string(reply) != "late" || err != nil {
		t.Errorf("got reply %q and Shutdown error %v, want \"late\" and nil", reply, err)
	}
}

func TestBodyOfAbandonedRequestCanBeReusedAfterErr(t *testing.T) {
	cfg, arrived := quiet(sp.Config{}), make(chan []byte, 1)
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte { arrived <- in.Take(); return nil }, cfg)
	conn := newRequester(t, rep.URL(), cfg)
	body := bytes.Repeat([]byte("a"), 100<<10)
	q, result := begin(t, conn, body)
	q.Abandon(context.Canceled)
	q.Abandon(context.DeadlineExceeded)
	if <-result; !errors.Is(q.Err(), context.Canceled) || len(result) > 0 {
		t.Errorf("got %v and %d more results, want context.Canceled and 0", q.Err(), len(result))
	}
	clear(body)
	friend.Of(conn).Flush()
	if got := testwait.Receive(t, "the request", arrived); bytes.Count(got, []byte("a")) != len(body) {
		t.Error("the body has changed")
	}
}

func TestAsyncRequestErrorReportsWhetherItWasWritten(t *testing.T) {
	cfg := quiet(sp.Config{})
	rep, owed := newDeferringReplier(t, cfg)
	conn := newRequester(t, rep.URL(), cfg)
	written, first := begin(t, conn, nil)
	friend.Of(conn).Flush()
	defer testwait.Receive(t, "the request", owed).Drop()
	queued, second := begin(t, conn, nil)
	conn.Close()
	if <-first; !errors.Is(written.Err(), sp.ErrConnectionLost) {
		t.Errorf("written request: got %v, want ErrConnectionLost", written.Err())
	}
	if <-second; !errors.Is(queued.Err(), sp.ErrNotSent) {
		t.Errorf("queued request: got %v, want ErrNotSent", queued.Err())
	}
	if friend.Of(conn).Begin(&written, nil, nil, 0, first) {
		t.Error("Begin succeeded on a closed connection")
	}
}

// Messages of about half a chunk are read in place, at any offset in the chunk.
func TestAsyncRequestsOfMediumSize(t *testing.T) {
	cfg := quiet(sp.Config{})
	friend.Of(&cfg).Detaches = true
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		later, b, _ := friend.Of(&in).Later(&in)
		later.Reply(nil, in.Body, b)
		return nil
	}, cfg)
	conn := newRequester(t, rep.URL(), cfg)
	var bodies [][]byte
	var results []recipient
	for i := range 32 {
		for _, size := range []int{32<<10 - i, i, 16<<10 - i} {
			body := bytes.Repeat([]byte{byte(i)}, size)
			_, result := begin(t, conn, body)
			bodies, results = append(bodies, body), append(results, result)
		}
	}
	friend.Of(conn).Flush()
	for i, result := range results {
		if reply := testwait.Receive(t, "the reply", result); !bytes.Equal(reply, bodies[i]) {
			t.Errorf("a reply of %d bytes differs from its request of %d", len(reply), len(bodies[i]))
		}
	}
}
