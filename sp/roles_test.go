package sp_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

var rounds = sp.Rounds

// question builds a unique request body from a kind, a number and padding derived from the number.
func question(kind byte, n uint64, size int) []byte {
	b := binary.BigEndian.AppendUint64([]byte{kind}, n)
	for i := len(b); i < size; i++ {
		b = append(b, byte(n)+byte(i)*7)
	}
	return b
}

func sizeOf(r *rand.Rand) int {
	switch r.IntN(20) {
	case 0:
		return 16<<10 - 20 + r.IntN(40)
	case 1:
		return r.IntN(100_000)
	}
	return r.IntN(400)
}

// A request's kind selects how erraticReplier answers it.
const (
	replyOnce  = 'a'
	replyTwice = '2'
	replyLate  = 'l' // out of order
	replyNever = 'v'
)

// erraticReplier answers requests out of order, twice or never, and also sends replies with unknown IDs.
func erraticReplier(t *testing.T, ln *rawListener, over <-chan struct{}) {
	c := ln.accept(protoRep)
	if c == nil {
		return
	}
	var mu sync.Mutex // guards held and writes to c
	var held [][]byte
	r := rand.New(rand.NewPCG(11, 12))
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // flushes held replies even if no more requests arrive
		tick := time.NewTicker(500 * time.Microsecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-over:
				return
			}
			mu.Lock()
			var out []byte
			for range len(held) {
				i := r.IntN(len(held))
				out = append(out, frame(held[i])...)
				held[i] = held[len(held)-1]
				held = held[:len(held)-1]
				if r.IntN(3) == 0 {
					break
				}
			}
			_, err := c.Write(out)
			mu.Unlock()
			if err != nil {
				return
			}
		}
	})
	for {
		b, err := c.recv()
		if err != nil {
			return
		}
		if len(b) < 13 {
			t.Errorf("got a request of %d bytes, want at least 13", len(b))
			return
		}
		mu.Lock()
		var out []byte
		switch b[4] {
		case replyLate:
			held = append(held, b)
		case replyNever:
		case replyTwice:
			out = append(frame(b), frame(b)...)
		default:
			out = frame(b)
		}
		if r.IntN(10) == 0 { // a reply with an unknown ID
			stray := bytes.Clone(b[:4])
			binary.BigEndian.PutUint32(stray, (binary.BigEndian.Uint32(b)+1000+r.Uint32N(1<<30))|1<<31)
			out = append(out, frame(stray, []byte("stray"))...)
		}
		if r.IntN(5) > 0 {
			_, err = c.Write(out)
		} else {
			for len(out) > 0 && err == nil { // in pieces
				n := 1 + r.IntN(len(out))
				_, err = c.Write(out[:n])
				out = out[n:]
			}
		}
		mu.Unlock()
		if err != nil {
			return
		}
	}
}

// Every call gets its own reply or an accurate error, regardless of cancellations, reply order and which goroutine
// reads the connection.
func TestRequesterUnderStress(t *testing.T) {
	t.Parallel()
	for _, inFlight := range []int{1, 5, 256} {
		t.Run(fmt.Sprint(inFlight), func(t *testing.T) { requesterUnderStress(t, inFlight, dialedConn) })
		t.Run(fmt.Sprint(inFlight, " of a socket"), func(t *testing.T) { requesterUnderStress(t, inFlight, dialedSocket) })
	}
}

// stressed wraps a RequestConn or a Requester.
type stressed struct {
	do       func(context.Context, *sp.Exchange) error
	inFlight func() int
	lost     func() bool
	close    func() error
}

func dialedConn(t *testing.T, url string, cfg sp.Config) stressed {
	r, err := sp.DialRequestConn(within(t, soon), url, cfg)
	if err != nil {
		t.Fatal(err)
	}
	return stressed{r.Do, r.InFlight, func() bool { return isClosed(r.Done()) }, r.Close}
}

func dialedSocket(t *testing.T, url string, cfg sp.Config) stressed {
	r := openRequester(t, cfg)
	if err := r.Dial(url); err != nil {
		t.Fatal(err)
	}
	if err := r.WaitConnected(within(t, soon), 1); err != nil {
		t.Fatal(err)
	}
	return stressed{
		func(ctx context.Context, x *sp.Exchange) error { return r.Do(ctx, x) },
		func() int { return r.Stats().Handling },
		func() bool { return r.Stats().Pipes != 1 || r.Stats().Dialed != 1 },
		r.Close,
	}
}

func requesterUnderStress(t *testing.T, inFlight int, dial func(*testing.T, string, sp.Config) stressed) {
	ln := listenRaw(t)
	over := make(chan struct{})
	var peer sync.WaitGroup
	peer.Go(func() { erraticReplier(t, ln, over) })
	req := dial(t, ln.url(), quiet(sp.Config{InFlight: inFlight}))
	shared, endShared := context.WithCancel(t.Context())
	defer endShared()
	var number atomic.Uint64
	var answered, ended atomic.Int64
	ask := func(r *rand.Rand) {
		kind := byte(replyOnce)
		switch r.IntN(10) {
		case 0:
			kind = replyTwice
		case 1, 2, 3:
			kind = replyLate
		case 4:
			kind = replyNever
		}
		n := number.Add(1)
		body := question(kind, n, sizeOf(r))
		x := &sp.Exchange{Body: bytes.Clone(body)}
		if r.IntN(2) == 0 {
			k := r.IntN(min(len(body), 1000) + 1)
			x.Head, x.Body = x.Body[:k:k], x.Body[k:]
		}
		want := body
		switch r.IntN(3) {
		case 0:
			x.Reply = []byte("before")
			want = append([]byte("before"), body...)
		case 1:
			x.Reply = make([]byte, 0, 2000)
		}
		ctx, cancel := shared, context.CancelFunc(func() {})
		how := r.IntN(4)
		if kind == replyNever && how == 0 {
			how = 1 + r.IntN(3)
		}
		timeout := time.Duration(1+r.IntN(3000)) * time.Microsecond
		switch how {
		case 1:
			x.Deadline = time.Now().Add(timeout)
		case 2:
			ctx, cancel = context.WithTimeout(shared, timeout)
		case 3:
			ctx, cancel = context.WithCancel(context.Background())
			time.AfterFunc(timeout, cancel)
		}
		err := req.do(ctx, x)
		switch {
		case err == nil && bytes.Equal(x.Reply, want):
			answered.Add(1)
		case err == nil:
			t.Errorf("request %d, kind %c: got a wrong reply of %d bytes, want %d", n, kind, len(x.Reply), len(want))
		case (how == 1 || how == 2) && errors.Is(err, context.DeadlineExceeded), how == 3 && errors.Is(err, context.Canceled):
			ended.Add(1)
			if errors.Is(err, sp.ErrConnectionLost) {
				t.Errorf("request %d: got %v, want no ErrConnectionLost", n, err)
			}
			if early := time.Until(x.Deadline); how == 1 && early > 0 {
				t.Errorf("request %d failed %v before its deadline: %v", n, early, err)
			}
		default:
			t.Errorf("request %d, kind %c, mode %d: %v", n, kind, how, err)
		}
		cancel()
		for i := range x.Head {
			x.Head[i] = 0xAA
		}
		for i := range x.Body {
			x.Body[i] = 0xAA
		}
	}
	for round := 0; round < rounds(8) || round < 100 && (answered.Load() == 0 || ended.Load() == 0); round++ {
		r := rand.New(rand.NewPCG(uint64(round), 0))
		for range r.IntN(30) { // sequential requests
			ask(r)
		}
		if r.IntN(3) == 0 {
			time.Sleep(time.Duration(r.IntN(50)) * time.Millisecond) // lets the reader go idle
		}
		var wg sync.WaitGroup
		for g := range 1 + r.IntN(16) {
			wg.Go(func() {
				r := rand.New(rand.NewPCG(uint64(round), uint64(1+g)))
				for range r.IntN(30) {
					ask(r)
				}
			})
		}
		wg.Wait()
		if n := req.inFlight(); n != 0 {
			t.Errorf("%d requests in flight, want 0", n)
		}
	}
	if answered.Load() == 0 || ended.Load() == 0 {
		t.Errorf("%d answered, %d cancelled, want some of each", answered.Load(), ended.Load())
	}
	if req.lost() {
		t.Error("the connection was lost")
	}
	_ = req.close()
	close(over)
	peer.Wait()
}

// When the caller that reads the connection gets its reply, it hands reading to another goroutine immediately,
// without waiting for the idle check.
func TestRequesterHandsOffReadingImmediately(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ln := listenRaw(t)
		answer := make(chan int)
		var answered atomic.Int64
		var peer sync.WaitGroup
		began := time.Now()
		peer.Go(func() {
			c := ln.accept(protoRep)
			if c == nil {
				return
			}
			requests := make(chan []byte)
			peer.Go(func() {
				defer close(requests)
				for {
					b, err := c.recv()
					if err != nil {
						return
					}
					requests <- b
				}
			})
			var held [][]byte
			for {
				select {
				case b, ok := <-requests:
					if !ok {
						return
					}
					held = append(held, b)
					answer <- len(held)
				case <-answer:
					answered.Store(int64(time.Since(began)))
					c.send(frame(held[0]))
					held = held[1:]
				}
			}
		})
		req := newRequester(t, ln.url(), sp.Config{})
		var took []time.Duration
		for range 30 {
			done := make(chan error, 2)
			for n := range 2 {
				go func() {
					_, err := req.Request(within(t, soon), []byte{byte(n)})
					done <- err
				}()
				if held := <-answer; held != n+1 {
					t.Fatalf("the peer holds %d requests, want %d", held, n+1)
				}
			}
			for range 2 {
				answer <- 1
				if err := <-done; err != nil {
					t.Fatal(err)
				}
			}
			took = append(took, time.Since(began)-time.Duration(answered.Load()))
			time.Sleep(time.Millisecond) // lets the reader go idle, so that the next round's first caller reads
		}
		_ = req.Close()
		peer.Wait()
		slices.Sort(took)
		if middle := took[len(took)/2]; middle > 40*time.Millisecond {
			t.Errorf("median reply latency = %v, want at most 40ms", middle)
		}
	})
}

// When the connection closes, every call gets an accurate error, including calls that wait for a slot.
func TestRequesterDisconnectUnderStress(t *testing.T) {
	for round := range rounds(15) {
		ln := listenRaw(t)
		r := rand.New(rand.NewPCG(uint64(round), 77))
		seen := make(map[uint64]bool) // requests that the peer has read
		after := r.IntN(200)
		weEnd := round%3 == 0 // otherwise the peer closes
		ends := func(err error) {
			if !weEnd {
				t.Error(err)
			}
		}
		var peer sync.WaitGroup
		peer.Go(func() {
			c := ln.accept(protoRep)
			if c == nil {
				return
			}
			defer c.Close()
			for range after {
				b, err := c.recv()
				if err != nil {
					ends(err)
					return
				}
				seen[binary.BigEndian.Uint64(b[5:])] = true
				if b[4] == replyOnce {
					if _, err := c.Write(frame(b)); err != nil {
						ends(err)
						return
					}
				}
			}
		})
		req := newRequester(t, ln.url(), sp.Config{InFlight: 8})
		var mu sync.Mutex
		var number uint64
		notSent := make(map[uint64]bool)
		var wg sync.WaitGroup
		for g := range 12 {
			wg.Go(func() {
				r := rand.New(rand.NewPCG(uint64(round), uint64(g)))
				for {
					mu.Lock()
					number++
					n := number
					mu.Unlock()
					kind := byte(replyOnce)
					if r.IntN(200) == 0 {
						kind = replyNever
					}
					body := question(kind, n, sizeOf(r))
					ctx, cancel := context.WithTimeout(t.Context(), soon)
					if kind == replyNever {
						ctx, cancel = context.WithTimeout(t.Context(), time.Millisecond)
					}
					reply, err := req.Request(ctx, body)
					cancel()
					switch {
					case err == nil && bytes.Equal(reply, body):
					case err == nil:
						t.Errorf("request %d got the wrong reply", n)
					case errors.Is(err, sp.ErrNotSent):
						mu.Lock()
						notSent[n] = true
						mu.Unlock()
						if errors.Is(err, sp.ErrConnectionLost) {
							t.Error(err)
						}
						if !errors.Is(err, context.DeadlineExceeded) {
							return
						}
					case errors.Is(err, sp.ErrConnectionLost):
						return
					case kind == replyNever && errors.Is(err, context.DeadlineExceeded):
					default:
						t.Errorf("request %d: %v", n, err)
						return
					}
				}
			})
		}
		if weEnd {
			time.AfterFunc(time.Duration(r.IntN(5000))*time.Microsecond, func() { _ = req.Close() })
		}
		wg.Wait()
		_ = req.Close()
		peer.Wait()
		for n := range notSent {
			if seen[n] {
				t.Errorf("request %d failed with ErrNotSent, but the peer received it", n)
			}
		}
		if n := req.InFlight(); n != 0 {
			t.Errorf("%d requests in flight, want 0", n)
		}
	}
}

// Each reply must match its request while handlers are slow, call runtime.Goexit and reuse their buffers in every
// permitted manner.
func TestReplierUnderStress(t *testing.T) {
	t.Parallel()
	for _, callers := range []int{1, 12} {
		t.Run(fmt.Sprint(callers), func(t *testing.T) { replierUnderStress(t, callers) })
	}
}

// Kinds of handlers.
const (
	byBody    = iota // replies with its Body
	byPart           // replies with a modified part of Body
	byScratch        // replies with Scratch
	byCopy
	byTake
	byNothing // does not reply
	byGoexit
	handlers
)

func replierUnderStress(t *testing.T, callers int) {
	var slowness atomic.Int32 // every nth handler is slow
	slowness.Store(1 << 20)
	var count atomic.Int32
	var wrong atomic.Pointer[string]
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		kind := in.Body[0]
		before := bytes.Clone(in.Body)
		if n := count.Add(1); n%slowness.Load() == 0 {
			// Some handlers return just as another goroutine takes over reading.
			time.Sleep(time.Duration(500+100*(n%20)) * time.Microsecond)
		}
		if len(in.Scratch) != 0 || !bytes.Equal(before, in.Body) {
			text := fmt.Sprintf("its body changed under a handler of kind %d", kind)
			wrong.Store(&text)
		}
		switch kind {
		case byPart:
			for i := range in.Body {
				in.Body[i]++
			}
			return in.Body[1:]
		case byScratch:
			return append(append(in.Scratch, 's'), in.Body...)
		case byCopy:
			return before
		case byTake:
			b := in.Take()
			go func() { // a taken body stays valid after the handler returns
				runtime.Gosched()
				if !bytes.Equal(b, before) {
					text := "a taken body was modified"
					wrong.Store(&text)
				}
			}()
			return before
		case byNothing:
			return nil
		case byGoexit:
			runtime.Goexit()
		}
		return in.Body
	}, sp.Config{InFlight: 8})
	want := func(body []byte) []byte {
		switch body[0] {
		case byPart:
			b := bytes.Clone(body[1:])
			for i := range b {
				b[i]++
			}
			return b
		case byScratch:
			return append([]byte("s"), body...)
		}
		return body
	}
	req := newRequester(t, rep.URL(), sp.Config{})
	var number atomic.Uint64
	for round := range 6 {
		slowness.Store([]int32{1 << 20, 50, 3, 1, 10, 200}[round%6])
		var wg sync.WaitGroup
		for c := range callers {
			wg.Go(func() {
				r := rand.New(rand.NewPCG(uint64(round), uint64(c)))
				for range rounds(60) {
					kind := byte(r.IntN(handlers))
					if kind >= byNothing && r.IntN(4) > 0 {
						kind -= byNothing
					}
					body := question(kind, number.Add(1), sizeOf(r))
					x := &sp.Exchange{Body: body, Deadline: time.Now().Add(soon)}
					if kind >= byNothing {
						x.Deadline = time.Now().Add(2 * time.Millisecond)
					}
					err := req.Do(context.Background(), x)
					switch {
					case kind >= byNothing:
						if !errors.Is(err, context.DeadlineExceeded) {
							t.Errorf("kind %d: got %v, want DeadlineExceeded", kind, err)
						}
					case err != nil:
						t.Errorf("kind %d: %v", kind, err)
					case !bytes.Equal(x.Reply, want(body)):
						t.Errorf("kind %d: a reply of %d bytes, want %d", kind, len(x.Reply), len(want(body)))
					}
				}
			})
		}
		wg.Wait()
	}
	// Timed-out requests may still be in transit, and Shutdown would drop them. This request arrives after them.
	if _, err := req.Request(within(t, soon), question(byCopy, number.Add(1), 64)); err != nil {
		t.Error(err)
	}
	testwait.For(t, "all is handled", func() bool { return rep.Stats().Handling == 0 })
	_ = req.Close()
	if err := rep.Shutdown(within(t, soon)); err != nil {
		t.Error(err)
	}
	if text := wrong.Load(); text != nil {
		t.Error(*text)
	}
	if st := rep.Stats(); st.Dropped != 0 || st.Malformed != 0 {
		t.Errorf("stats = %+v, want Dropped and Malformed 0", st)
	}
}
