package session_test

import (
	"context"
	"iter"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

const helloWithPings = `{"type":"hello","pings":true}`

// fakeHub has one listener, which gets no messages.
type fakeHub struct {
	fakeAgent
	session.FastPath
	timeout  time.Duration
	isFrozen atomic.Bool
	freezes  atomic.Int32
	onCancel func(api.Sink) // may be nil
}

func (h *fakeHub) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	h.timeout = opts.Timeout
	return func(yield func(api.ListenerEvent, error) bool) {
		if yield(api.ListenerEvent{Type: api.ListenerAttached, ListenerID: "listener"}, nil) {
			<-ctx.Done()
		}
		if h.onCancel != nil {
			h.onCancel(opts.Sink)
		}
	}
}

func (*fakeHub) PushQuiet(context.Context, string, string, codec.Headers, []byte) (bool, error) {
	return false, nil
}

func (h *fakeHub) SetFrozen(_ string, frozen bool) {
	h.isFrozen.Store(frozen)
	if frozen {
		h.freezes.Add(1)
	}
}

func listenAtFake(t *testing.T, hello, fields string, deliver deliverFunc) (*peer, *fakeHub) {
	h := &fakeHub{deliver: deliver}
	p, _ := serveFakeWith(t, hello, deliver, func(c *session.Config) {
		c.Agent, c.FastPath, c.IsLocal, c.HandlerTimeout = h, h, true, time.Hour
	})
	p.send(`{"type":"listen","ref":1,"answer":true%s}`, fields)
	p.expect(frame.TypeAttached)
	return p, h
}

func TestSilentClientIsFrozenUntilItsNextByte(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, h := listenAtFake(t, helloWithPings, "", nil)
		for range 2 {
			time.Sleep(13 * time.Second)
			if !h.isFrozen.Load() {
				t.Fatal("the silent client is not marked frozen")
			}
			p.expect(frame.TypePing)
			p.send("")
			synctest.Wait()
			if h.isFrozen.Load() {
				t.Fatal("the client is still frozen after it sent a byte")
			}
		}
	})
}

func TestWorkingClientIsNeverFrozen(t *testing.T) {
	for name, c := range map[string]struct {
		hello string
		act   func(*peer)
	}{
		"it does not support pings": {hello, func(p *peer) {
			time.Sleep(time.Hour)
			p.sync()
		}},
		"it answers slowly": {helloWithPings, func(p *peer) {
			for range 10 {
				p.expect(frame.TypePing)
				time.Sleep(5 * time.Second)
				p.send("")
			}
		}},
		"its one frame takes long": {helloWithPings, func(p *peer) {
			p.send(`{"type":"push","node":"n","size":100}`)
			for range 50 {
				time.Sleep(5 * time.Second)
				p.write([]byte("x"))
			}
		}},
		"the agent does not read it": {helloWithPings, func(p *peer) {
			p.flood(`{"type":"push","node":"slow","body":"` + strings.Repeat("x", 1000) + `"}`)
			time.Sleep(time.Minute)
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			release := make(chan struct{})
			defer close(release)
			p, h := listenAtFake(t, c.hello, "", stuckAt("slow", release))
			defer p.conn.Close()
			c.act(p)
			if h.freezes.Load() > 0 {
				t.Errorf("%s: the client was marked frozen", name)
			}
		})
	}
}

func TestTimeoutOfAListener(t *testing.T) {
	for _, c := range []struct {
		hello, fields string
		want          time.Duration
	}{
		{hello, "", time.Hour},
		{hello, `,"timeout":"3s"`, 3 * time.Second},
		{`{"type":"hello","wording":"command"}`, "", 0},
	} {
		if _, h := listenAtFake(t, c.hello, c.fields, nil); h.timeout != c.want {
			t.Errorf("%+v: got timeout %v, want %v", c, h.timeout, c.want)
		}
	}
}

// Proxies close idle connections, so even a client that only sends messages needs pings.
func TestSilentRemoteClientKeepsGettingPings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := serveFakeWith(t, helloWithPings, nil, func(c *session.Config) { c.FastPath, c.IsLocal = new(fakeHub), false })
		for range 5 {
			begun := time.Now()
			p.expect(frame.TypePing)
			if pause := time.Since(begun); pause > 15*time.Second {
				t.Fatalf("got a ping after %v, want at most 15s", pause)
			}
		}
	})
}
