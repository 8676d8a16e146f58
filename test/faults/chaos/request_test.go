//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/history"
)

// A requestLane runs a sequence of RequestConns through a dedicated Proxy and Replier, so that the test can tell at
// both ends when a connection has finished.
type requestLane struct {
	*run
	name    string
	replier *sp.Replier
	proxy   *chaos.Proxy
	records chan chaos.Record
	cfg     sp.Config
	callers []*history.Sender
	pending []*history.Message // per caller: an unsent request to retry

	connections, dialed int
}

func newRequestLane(r *run, name string, callers int, plan chaos.Plan, cfg sp.Config) *requestLane {
	l := &requestLane{run: r, name: name, records: make(chan chaos.Record, 16), cfg: cfg, pending: make([]*history.Message, callers)}
	l.cfg.Logger = silent
	var err error
	if l.replier, err = sp.ListenReplier(anyPort(cfg), l.handle, l.cfg); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = l.replier.Close() })
	l.proxy = r.listen(name, chaos.Config{
		Target: target(l.replier.URL()), Plan: plan, Buffer: socketBuffer,
		Ended: func(rec chaos.Record) { l.records <- rec },
	})
	for i := range callers {
		l.callers = append(l.callers, r.sender(history.Request, "%s caller %d", name, i+1))
	}
	return l
}

// handle replies to a request. The message seeds the random delay and the choice of buffer.
func (l *requestLane) handle(ctx context.Context, in sp.Inbound) []byte {
	m, ok := l.node.Handled(in.Body)
	if !ok {
		return nil
	}
	rnd := rand.New(rand.NewPCG(l.seed, m.Seq<<8^m.Sender))
	switch rnd.IntN(100) {
	case 0: // a long delay, unless cancelled
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(rnd.Int64N(int64(40 * time.Millisecond)))):
		}
	case 1, 2, 3, 4: // a short delay
		time.Sleep(time.Duration(rnd.Int64N(int64(4 * time.Millisecond))))
	}
	if again, err := history.Parse(in.Body); err != nil || again != *m {
		l.h.Wrong("%s: a body changed while it was handled: %v, %v", l.name, again, err)
	}
	if rnd.IntN(2000) == 0 {
		return nil // no reply
	}
	reply := m.Reply(l.node.Name(), size(rnd))
	switch rnd.IntN(4) {
	case 0: // in the request's memory
		reply.Size = min(reply.Size, len(in.Body))
		return reply.Append(in.Body[:0:len(in.Body)])
	case 1: // in a buffer that the handler owns
		body := in.Take()
		return reply.Append(body[:0])
	case 2:
		return reply.Append(nil)
	}
	return reply.Append(in.Scratch)
}

// loop dials connections and sends requests on them until the run is over.
func (l *requestLane) loop() {
	rnd := l.newRand("%s requester", l.name)
	for path := uint32(1); !l.over(); path++ {
		ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
		q, err := sp.DialRequestConn(ctx, viaProxy(l.proxy.Addr(), l.replier.URL()), l.cfg)
		cancel()
		l.connections++
		if err == nil {
			l.dialed++
			l.use(rnd, q, path)
		}
		l.settle()
	}
}

// use sends requests on q until it breaks or is closed at random.
func (l *requestLane) use(rnd *rand.Rand, q *sp.RequestConn, path uint32) {
	var wg sync.WaitGroup
	finish := make(chan struct{})
	seed := rnd.Uint64()
	for i := range l.callers {
		rnd := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() { l.call(rnd, q, path, i, finish) })
	}
	how := rnd.IntN(8)
	var due <-chan time.Time
	if how < 4 {
		due = time.After(time.Duration(rnd.Int64N(int64(80 * time.Millisecond))))
	}
	select {
	case <-q.Done():
	case <-due:
	}
	switch {
	case isClosed(q.Done()):
	case how < 2: // close while the callers wait for replies
		_ = q.Close()
	case how < 4: // stop the callers first
		close(finish)
		waited := make(chan struct{})
		go func() { // exits with the callers, which Close unblocks
			wg.Wait()
			close(waited)
		}()
		select {
		case <-waited:
		case <-q.Done():
		case <-time.After(200 * time.Millisecond): // a reply that never comes, or is in a black hole
		}
		_ = q.Close()
	}
	began := time.Now()
	if !l.wait(fmt.Sprintf("%s: the calls of connection %d return", l.name, path), &wg) {
		return
	}
	l.late.Add(time.Since(began))
	_ = q.Close()
	l.checkStats(fmt.Sprintf("%s: requester %d", l.name, path), q.Stats())
	if n := q.InFlight(); n != 0 {
		l.h.Wrong("%s connection %d: %d requests are in flight after Close", l.name, path, n)
	}
}

// call sends requests sequentially until q is done or finish is closed.
func (l *requestLane) call(rnd *rand.Rand, q *sp.RequestConn, path uint32, i int, finish <-chan struct{}) {
	s := l.callers[i]
	var buf, replyBuf []byte
	for !isClosed(finish) {
		var m *history.Message
		if l.pending[i] != nil {
			m = s.Again(l.pending[i], path)
		} else {
			m = s.Next(path, size(rnd))
		}
		l.pending[i] = nil
		buf = m.Append(buf[:0])
		ctx, done := l.limit(rnd, 20)
		var deadline time.Time
		if rnd.IntN(20) == 0 {
			deadline = time.Now().Add(time.Duration(rnd.Int64N(int64(8 * time.Millisecond))))
		}
		reply, err := ask(ctx, rnd, q, buf, replyBuf, deadline)
		if !deadline.IsZero() && errors.Is(err, context.DeadlineExceeded) {
			l.late.Add(max(0, time.Since(deadline)))
		}
		done()
		scribble(buf)
		switch {
		case err == nil:
			s.Return(m, history.Return{Outcome: history.OK, Reply: reply})
			replyBuf = reply
		case errors.Is(err, sp.ErrNotSent):
			l.checkRefusal(err)
			s.Returned(m.Seq, history.Refused)
			l.pending[i] = m
		case errors.Is(err, sp.ErrConnectionLost):
			s.Returned(m.Seq, history.Unknown)
			if !isClosed(q.Done()) {
				l.h.Wrong("%s: %v, and the connection has not ended", l.name, err)
			}
		case ctx.Err() != nil && errors.Is(err, ctx.Err()), !deadline.IsZero() && errors.Is(err, context.DeadlineExceeded) && !time.Now().Before(deadline):
			s.Returned(m.Seq, history.Unknown)
		default:
			s.Returned(m.Seq, history.Unknown)
			l.h.Wrong("%s: unclassified error: %v", l.name, err)
		}
		if isClosed(q.Done()) {
			return
		}
	}
}

// settle waits until both ends have finished with the connection, after which no more requests can be handled.
func (l *requestLane) settle() {
	select {
	case rec := <-l.records:
		if rec.Ended == chaos.Orderly {
			l.orderly.Add(1)
		}
	case <-time.After(waitLimit):
		l.abort("%s: the proxy's connection does not end", l.name)
		return
	}
	if l.eventually(l.name+": the replier is done with the connection", func() bool {
		st := l.replier.Stats()
		return st.Pipes == 0 && st.Pending == 0 && st.Handling == 0
	}) {
		l.checkStats(l.name+": the replier", l.replier.Stats())
		for _, s := range l.callers {
			l.h.Settle(s)
		}
	}
}

// Over connections that break constantly:
//   - Each request is handled at most once, and each reply matches its request.
//   - A request reported as not sent is never handled, so it is safe to retry.
//   - Every call returns soon after its context is done or its connection closes.
func TestRequest(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	lanes := []*requestLane{
		newRequestLane(r, "request", 8, chaos.Rough(), sp.Config{}),
		newRequestLane(r, "tight request", 16, chaos.Rough(), sp.Config{InFlight: 4, QueueBytes: 32 << 10}),
		newRequestLane(r, "single request", 1, chaos.Rough(), sp.Config{}),
		newRequestLane(r, "fast request", 32, brisk(), sp.Config{}),
		newRequestLane(r, "secret request", 8, chaos.Rough(), sp.Config{TLS: selfSignedTLS(t)}),
		newRequestLane(r, "polling request", 2, brisk(), sp.Config{Poll: 20 * time.Microsecond}),
	}
	var wg sync.WaitGroup
	for _, l := range lanes {
		wg.Go(l.loop)
	}
	r.watch(floor{cuts: 10, resets: 5, halfCloses: 5, blackHoles: 2, orderly: 5, splits: 50, delays: 20, stalls: 10, handled: 2000})
	wg.Wait()
	for _, l := range lanes {
		t.Logf("%s: %d connections, of which %d shook hands", l.name, l.connections, l.dialed)
	}
	r.report()
}
