package session_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

// large is a body size such that each memory pool of a nodeMemory budget holds three to six bodies.
const large = 256 << 10

// crowd is a fake agent with more remote clients than may have large buffers. Its replies are large unless the topic
// is "small".
type crowd struct {
	fakeAgent
	t      *testing.T
	node   *budget.Budget
	memory *session.Memory
	sinks  chan api.Sink // receives the sink of each subscription
}

func inCrowd(t *testing.T, test func(*testing.T, *crowd)) { inCrowdWith(t, nodeMemory, test) }

func inCrowdWith(t *testing.T, memory int, test func(*testing.T, *crowd)) {
	synctest.Test(t, func(t *testing.T) {
		c := &crowd{t: t, node: budget.New(memory), sinks: make(chan api.Sink, 1)}
		c.memory = session.NewMemory(c.node)
		c.deliver = func(_ context.Context, d api.Delivery) (api.Result, error) {
			switch d.Topic {
			case "small":
				return api.Result{Reply: d.Body}, nil
			case "stuck":
				<-t.Context().Done()
			}
			return api.Result{Reply: make([]byte, large)}, nil
		}
		t.Cleanup(func() {
			if used := c.node.Used(); used != 0 {
				t.Errorf("the closed sessions hold %d bytes, want 0", used)
			}
		})
		for range 64 {
			c.connect()
		}
		test(t, c)
	})
}

func (c *crowd) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return func(yield func(api.ListenerEvent, error) bool) {
		if yield(api.ListenerEvent{Type: api.ListenerAttached}, nil) {
			c.sinks <- opts.Sink
			<-ctx.Done()
		}
	}
}

func (c *crowd) connect() *peer {
	p, _ := serveFakeWith(c.t, hello, nil, func(cfg *session.Config) { cfg.Agent, cfg.Memory, cfg.Window = c, c.memory, nodeMemory })
	return p
}

// subscribe connects a subscriber and queues the given messages for it.
func (c *crowd) subscribe(answers bool, bodies ...[]byte) (*peer, api.Sink) {
	p := c.connect()
	p.send(`{"type":"subscribe","ref":1,"topic":"t","answer":%t}`, answers)
	p.expect(frame.TypeAttached)
	sink := <-c.sinks
	go func() {
		for _, body := range bodies {
			sink.Put(c.t.Context(), api.ListenerEvent{Type: api.ListenerMessage, Message: &api.Message{Body: body}})
		}
	}()
	synctest.Wait()
	return p, sink
}

// checkBounds fails the test if the sessions hold too much memory or a small request has to wait.
func (c *crowd) checkBounds() {
	c.t.Helper()
	synctest.Wait()
	if used := c.node.Used(); used > c.node.Limit()*3/4 {
		c.t.Errorf("the sessions hold %d bytes, want at most 3/4 of the budget", used)
	}
	p, began := c.connect(), time.Now()
	p.call(1, api.KindRequest, "n", "small", make([]byte, 4000))
	p.expect(frame.TypeResult)
	if waited := time.Since(began); waited > 0 {
		c.t.Errorf("a small request waited for %s, want no wait", waited)
	}
}

func largeOf(n int) []byte { return bytes.Repeat([]byte{byte(n)}, large) }

func (p *peer) expectBodies(bodies ...[]byte) {
	p.t.Helper()
	for i, body := range bodies {
		if !bytes.Equal(p.expect(frame.TypeMessage).Message.Body, body) {
			p.t.Fatalf("message %d has the wrong body", i)
		}
	}
}

func TestOutputsOfRemoteClientsAreBounded(t *testing.T) {
	inCrowd(t, func(_ *testing.T, c *crowd) {
		for n := range 50 {
			c.subscribe(false, largeOf(n))
			c.subscribe(false, slices.Repeat([][]byte{make([]byte, 1000)}, 200)...)
		}
		c.checkBounds()
	})
}

func TestStalledSubscribersShareTheirMessages(t *testing.T) {
	inCrowd(t, func(_ *testing.T, c *crowd) {
		bodies := [][]byte{{1}, {2}, largeOf(3), {4}, largeOf(5), {6}}
		var clients []*peer
		for range 20 {
			p, _ := c.subscribe(false, bodies...)
			clients = append(clients, p)
		}
		c.checkBounds()
		time.Sleep(time.Hour)
		for _, p := range slices.Backward(clients) {
			p.expectBodies(bodies...)
		}
	})
}

func TestStalledWorkerIsEvictedLast(t *testing.T) {
	inCrowd(t, func(t *testing.T, c *crowd) {
		worker, _ := c.subscribe(true, largeOf(0))
		time.Sleep(time.Hour)
		stalled, _ := c.subscribe(false, largeOf(1), largeOf(2))
		waiting, _ := c.subscribe(false, largeOf(3))
		time.Sleep(time.Hour)
		if f, err := stalled.read(); err == nil {
			t.Errorf("the stalled subscriber got %s, want it disconnected", f.Type)
		}
		waiting.expectBodies(largeOf(3))
		worker.expectBodies(largeOf(0))
	})
}

func TestSlowReaderIsNotEvicted(t *testing.T) {
	inCrowd(t, func(t *testing.T, c *crowd) {
		slow, _ := c.subscribe(false, largeOf(0), largeOf(1), largeOf(2))
		c.subscribe(false, largeOf(3))
		slow.conn.SetReadDeadline(time.Time{})
		for range 3 * large >> 10 {
			time.Sleep(time.Second)
			if _, err := io.CopyN(io.Discard, slow.conn, 1<<10); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestAbandonCountsLargeMessages(t *testing.T) {
	inCrowd(t, func(t *testing.T, c *crowd) {
		bodies := [][]byte{{1}, largeOf(2), {3}, largeOf(4), {5}}
		for read := range len(bodies) + 1 {
			p, sink := c.subscribe(false, bodies...)
			p.expectBodies(bodies[:read]...)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			isWritten := sink.AwaitWritten(ctx)
			cancel()
			if unwritten := sink.Abandon(); unwritten != len(bodies)-read || isWritten != (unwritten == 0) {
				t.Errorf("after reading %d messages: got %d unwritten and AwaitWritten = %t, want %d unwritten", read, unwritten, isWritten, len(bodies)-read)
			}
		}
	})
}

func TestRepliesForACrowdAreBounded(t *testing.T) {
	inCrowd(t, func(_ *testing.T, c *crowd) {
		var p *peer
		for range 50 {
			p = c.connect()
			p.call(1, api.KindRequest, "n", "t", nil)
			synctest.Wait()
		}
		c.checkBounds()
		p.expectFault(api.CodeBusy, api.Unknown)
		time.Sleep(time.Minute)
		p.call(2, api.KindRequest, "n", "t", nil)
		p.expect(frame.TypeResult)
	})
}

// upload sends a large frame: burst bytes first, and then 4 KiB after each pause. The channel reports whether the
// call succeeded.
func (c *crowd) upload(isRaw bool, burst int, pause time.Duration) <-chan bool {
	const head = `{"type":"send","ref":1,"node":"n",`
	body := strings.Repeat("x", large)
	text := head + `"body":"` + body + "\"}\n"
	if isRaw {
		text = fmt.Sprintf(head+`"size":%d}`+"\n%s\n", large, body)
	}
	p, done := c.connect(), make(chan bool, 1)
	p.conn.SetWriteDeadline(time.Time{})
	go func() {
		for n := burst; text != ""; n = min(len(text), 4<<10) {
			_, _ = io.WriteString(p.conn, text[:n]) // if this fails, so does the read below
			text = text[n:]
			time.Sleep(pause)
		}
		f, _ := p.read()
		done <- f.Type == frame.TypeResult
	}()
	return done
}

func TestSlowUploadsDelayNoQuickOne(t *testing.T) {
	for _, slow := range []struct {
		isRaw                  bool
		memory, clients, burst int
		pause                  time.Duration
	}{
		{true, nodeMemory, 30, 1, time.Second},
		{true, 2 * nodeMemory, 50, 1, time.Second / 16},
		{true, nodeMemory, 6, 40 << 10, time.Second},
		{false, 4 * nodeMemory, 15, 1, time.Second},
	} {
		inCrowdWith(t, slow.memory, func(t *testing.T, c *crowd) {
			var uploads []<-chan bool
			for range slow.clients {
				uploads = append(uploads, c.upload(slow.isRaw, slow.burst, slow.pause))
			}
			for range 2 {
				time.Sleep(25 * slow.pause)
				c.checkBounds()
				began := time.Now()
				var quick []<-chan bool
				for range 5 { // more than fit at once
					quick = append(quick, c.upload(slow.isRaw, 1, time.Millisecond))
				}
				for _, done := range quick {
					if ok := <-done; !ok || time.Since(began) > time.Second/2 {
						t.Errorf("%+v: a quick upload took %v with success = %t, want success within 500ms", slow, time.Since(began), ok)
					}
				}
			}
			for _, done := range uploads {
				if !<-done {
					t.Errorf("%+v: a slow upload has failed", slow)
				}
			}
		})
	}
}

// A client disconnects from an agent that is silent for a minute.
func TestUploadThatWaitsGetsPings(t *testing.T) {
	inCrowd(t, func(t *testing.T, c *crowd) {
		for range 10 {
			done := c.upload(true, 1, 10*time.Second)
			defer func() { <-done }()
		}
		time.Sleep(2 * time.Minute)
		p, _ := serveFakeWith(t, helloWithPings, nil, func(cfg *session.Config) { cfg.Memory = c.memory })
		p.send(`{"type":"push","node":"n","size":%d}`, large)
		time.Sleep(2 * time.Second)
		go p.conn.Write(make([]byte, large))
		for range 5 {
			p.expect(frame.TypePing)
		}
	})
}

func TestIncomingFramesAreBounded(t *testing.T) {
	body := strings.Repeat("x", large)
	for _, text := range []string{
		`{"type":"push","node":"n","body":"` + body,
		fmt.Sprintf(`{"type":"push","node":"n","size":%d}`+"\n%s", large, body),
		fmt.Sprintf(`{"type":"push","node":"n","topic":"stuck","size":%d}`+"\n%s\n", large, body),
	} {
		inCrowd(t, func(t *testing.T, c *crowd) {
			var taken atomic.Int64
			for range 40 {
				p := c.connect()
				go func() {
					n, _ := io.WriteString(p.conn, text)
					taken.Add(int64(n))
				}()
			}
			c.checkBounds()
			if taken.Load() > nodeMemory*3/4 {
				t.Errorf("%.50s: the sessions read %d bytes, want at most 3/4 of the budget", text, taken.Load())
			}
			if !strings.Contains(text, "stuck") {
				time.Sleep(time.Hour)
				p := c.connect()
				p.call(1, api.KindSend, "n", "t", largeOf(1))
				p.expect(frame.TypeResult)
			}
		})
	}
}
