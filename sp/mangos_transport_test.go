package sp_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/sub"
	"go.nanomsg.org/mangos/v3/transport"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// listenOurs makes a mangos socket listen on this package's transport.
func listenOurs(t *testing.T, s mangos.Socket, scheme string, options map[string]any) mangos.Listener {
	t.Helper()
	sp.RegisterTransport()
	if options == nil {
		options = map[string]any{}
	}
	if options[sp.OptionConfig] == nil {
		options[sp.OptionConfig] = quiet(sp.Config{})
	}
	l, err := s.NewListener(scheme+"://127.0.0.1:0", options)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Listen(); err != nil {
		t.Fatal(err)
	}
	return l
}

func statsOf(t *testing.T, l interface{ GetOption(string) (any, error) }) sp.Stats {
	t.Helper()
	v, err := l.GetOption(sp.OptionStats)
	if err != nil {
		t.Fatal(err)
	}
	return v.(sp.Stats)
}

// Stock protocols work over this package's transport, including those that share one message among several pipes.
// They also interoperate with this package's roles.
func TestStockProtocolsOnOurTransport(t *testing.T) {
	sp.RegisterTransport()
	sp.RegisterTransport() // idempotent

	a, b := stock(t, rep.NewSocket), stock(t, req.NewSocket)
	url := listenOurs(t, a, sp.Scheme, nil).Address()
	if !strings.HasPrefix(url, "parley+tcp://127.0.0.1:") || strings.HasSuffix(url, ":0") {
		t.Errorf("Address = %s, want parley+tcp://127.0.0.1 with a nonzero port", url)
	}
	if err := b.Dial(url); err != nil {
		t.Fatal(err)
	}
	go func() {
		for {
			m, err := a.Recv()
			if err != nil || a.Send(m) != nil {
				return
			}
		}
	}()
	for _, n := range []int{0, 1, 100, 65536, 500000} {
		if err := b.Send(make([]byte, n)); err != nil {
			t.Fatal(err)
		}
		if m, err := b.Recv(); err != nil || len(m) != n {
			t.Fatalf("sent %d bytes, got %d back, %v", n, len(m), err)
		}
	}
	ours := newRequester(t, strings.TrimPrefix(url, "parley+"), sp.Config{})
	if m, err := ours.Request(within(t, soon), []byte("hi")); err != nil || string(m) != "hi" {
		t.Errorf("RequestConn to a stock REP: got %q, %v, want \"hi\"", m, err)
	}

	p := stock(t, pub.NewSocket)
	l := listenOurs(t, p, sp.Scheme, nil)
	var subs []mangos.Socket
	for range 3 {
		s := stock(t, sub.NewSocket)
		_ = s.SetOption(mangos.OptionSubscribe, "")
		if err := s.Dial(l.Address()); err != nil {
			t.Fatal(err)
		}
		subs = append(subs, s)
	}
	testwait.For(t, "all are subscribed", func() bool {
		if err := p.Send(nil); err != nil {
			t.Fatal(err)
		}
		for _, s := range subs {
			_ = s.SetOption(mangos.OptionRecvDeadline, time.Millisecond)
			_, err := s.Recv()
			_ = s.SetOption(mangos.OptionRecvDeadline, soon)
			if err != nil {
				return false
			}
		}
		return true
	})
	for i := range 50 {
		if err := p.Send(fmt.Appendf(nil, "news %d", i)); err != nil {
			t.Fatal(err)
		}
		for _, s := range subs {
			m, err := s.Recv()
			for err == nil && len(m) == 0 {
				m, err = s.Recv()
			}
			if err != nil || string(m) != fmt.Sprintf("news %d", i) {
				t.Fatalf("message %d: got %q, %v, want \"news %d\"", i, m, err, i)
			}
		}
	}
}

func TestStockSocketRedialsAfterDisconnect(t *testing.T) {
	q := stock(t, push.NewSocket)
	url := "tcp://" + freeport.Addr(t) // another process could take a system-assigned port between the two listeners
	pull1, err := sp.ListenPuller(url, func(context.Context, sp.Inbound) {}, quiet(sp.Config{}))
	must(t, err)
	defer pull1.Close()
	sp.RegisterTransport()
	d, err := q.NewDialer("parley+"+url, map[string]any{
		mangos.OptionReconnectTime: time.Millisecond,
		sp.OptionConfig:            quiet(sp.Config{}),
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Dial(); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "connected", func() bool { return pull1.Stats().Pipes == 1 })
	_ = pull1.Close()
	got := make(chan string, 100)
	pull2, err := sp.ListenPuller(url, func(_ context.Context, in sp.Inbound) { got <- string(in.Body) }, quiet(sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer pull2.Close()
	testwait.For(t, "connected again", func() bool { return pull2.Stats().Pipes == 1 })
	if err := q.Send([]byte("still here")); err != nil {
		t.Fatal(err)
	}
	if b := <-got; b != "still here" {
		t.Errorf("got %q, want \"still here\"", b)
	}
}

func TestStockCloseAbortsDialsAndHandshakes(t *testing.T) {
	sp.RegisterTransport()
	mute := listenRaw(t)
	q := stock(t, req.NewSocket)
	done := make(chan error, 1)
	go func() {
		done <- q.DialOptions("parley+"+mute.url(), map[string]any{
			sp.OptionConfig: quiet(sp.Config{HandshakeTimeout: time.Hour}),
		})
	}()
	time.AfterFunc(soon, func() { _ = mute.Close() })
	c, err := mute.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _ = io.ReadFull(c, make([]byte, 8)) // the dialer is now in the handshake
	_ = q.Close()
	select {
	case err := <-done:
		if !errors.Is(err, mangos.ErrClosed) {
			t.Errorf("dial = %v, want ErrClosed", err)
		}
	case <-time.After(soon):
		t.Fatal("the dial did not return after Close")
	}
	if err := q.Dial("parley+" + mute.url()); !errors.Is(err, mangos.ErrClosed) {
		t.Errorf("dial after Close = %v, want ErrClosed", err)
	}

	p := stock(t, rep.NewSocket)
	l := listenOurs(t, p, sp.Scheme, map[string]any{sp.OptionConfig: quiet(sp.Config{HandshakeTimeout: time.Hour})})
	stranger := dialTCP(t, strings.TrimPrefix(l.Address(), "parley+"))
	testwait.For(t, "a handshake is pending", func() bool { return statsOf(t, l).Pending == 1 })
	_ = p.Close()
	_ = (&rawConn{stranger, t}).waitClosed()
}

func TestListenerLimitsApplyToStockSockets(t *testing.T) {
	p := stock(t, pull.NewSocket)
	l := listenOurs(t, p, sp.Scheme, map[string]any{
		sp.OptionConfig:          quiet(sp.Config{MaxPending: 4, MaxPipes: 4}),
		mangos.OptionMaxRecvSize: 1000,
	})
	url := strings.TrimPrefix(l.Address(), "parley+")
	for range 2 {
		dialRaw(t, url, protoPush)
	}
	c := dialTCP(t, url)
	_, _ = c.Write(greeting(protoPush))
	_ = (&rawConn{c, t}).waitClosed()
	testwait.For(t, "the third is refused", func() bool { st := statsOf(t, l); return st.Accepted == 2 && st.Refused == 1 })

	p2 := stock(t, pull.NewSocket)
	l2 := listenOurs(t, p2, sp.Scheme, map[string]any{mangos.OptionMaxRecvSize: 1000})
	big := dialRaw(t, strings.TrimPrefix(l2.Address(), "parley+"), protoPush)
	big.send([]byte{0, 0, 0, 0, 0, 0, 4, 0})
	_ = big.waitClosed()
	testwait.For(t, "too large is counted", func() bool { return statsOf(t, l2).TooLarge == 1 })
	for i := range 20 {
		dialTCP(t, strings.TrimPrefix(l2.Address(), "parley+"))
		if st := statsOf(t, l2); st.Pending > 64 {
			t.Fatalf("connection %d: stats = %+v, want Pending at most 64", i, st)
		}
	}
}

// Backpressure on a listening stock PUSH socket does not count as a stall.
func TestStockBackPressure(t *testing.T) {
	t.Parallel()
	p := stock(t, push.NewSocket)
	l := listenOurs(t, p, sp.Scheme, map[string]any{sp.OptionConfig: quiet(sp.Config{StallTimeout: 100 * time.Millisecond})})
	c := dialRaw(t, strings.TrimPrefix(l.Address(), "parley+"), protoPull)
	const n, size = 256, 64 << 10
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for range n {
			if err := p.Send(make([]byte, size)); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	var before uint64
	testwait.For(t, "writes are blocked", func() bool { // nothing moves for five StallTimeouts
		before = statsOf(t, l).MessagesOut
		time.Sleep(500 * time.Millisecond)
		return statsOf(t, l).MessagesOut == before
	})
	for i := range n {
		if b, err := c.recv(); err != nil || len(b) != size {
			t.Fatalf("message %d: got %d bytes, %v, want %d bytes", i, len(b), err, size)
		}
	}
	<-sent
	if st := statsOf(t, l); st.Stall != 0 {
		t.Errorf("stats = %+v, want Stall 0", st)
	}
}

func TestStockOptions(t *testing.T) {
	sp.RegisterTransport()
	s := stock(t, req.NewSocket)
	for name, value := range map[string]any{
		mangos.OptionMaxRecvSize: 1000, mangos.OptionNoDelay: true, mangos.OptionKeepAlive: true,
		mangos.OptionKeepAliveTime: time.Minute, sp.OptionConfig: quiet(sp.Config{}),
	} {
		d, err := s.NewDialer("parley+tcp://127.0.0.1:1", map[string]any{name: value})
		if err != nil {
			t.Errorf("dialer with %s: %v", name, err)
			continue
		}
		if v, err := d.GetOption(name); name != sp.OptionConfig && (err != nil || v != value) {
			t.Errorf("%s = %v, %v, want %v", name, v, err, value)
		}
		if err := d.SetOption(name, struct{}{}); err != mangos.ErrBadValue {
			t.Errorf("invalid value for %s: got %v, want ErrBadValue", name, err)
		}
		if _, err := s.NewListener("parley+tcp://127.0.0.1:0", map[string]any{name: value}); err != nil {
			t.Errorf("listener with %s: %v", name, err)
		}
	}
	if _, err := s.NewDialer("parley+tcp://127.0.0.1:1", map[string]any{"NONSENSE": 1}); err != mangos.ErrBadOption {
		t.Errorf("unknown option: got %v, want ErrBadOption", err)
	}
	if _, err := s.NewDialer("parley+tcp://127.0.0.1:1", map[string]any{mangos.OptionTLSConfig: nil}); err != mangos.ErrBadOption {
		t.Errorf("TLS option for plain TCP: got %v, want ErrBadOption", err)
	}
	if err := s.Dial("parley+tls+tcp://127.0.0.1:1"); err != mangos.ErrTLSNoConfig {
		t.Errorf("TLS without a configuration: got %v, want ErrTLSNoConfig", err)
	}
	d, err := s.NewDialer("parley+tcp://127.0.0.1:1", nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, set := range []struct {
		name  string
		value any
		on    bool
	}{
		{mangos.OptionKeepAlive, false, false},
		{mangos.OptionKeepAliveTime, time.Duration(0), true},
		{mangos.OptionKeepAliveTime, time.Duration(-1), false},
		{mangos.OptionKeepAlive, true, true},
	} { // the two keep-alive options stay consistent
		if err := d.SetOption(set.name, set.value); err != nil {
			t.Fatal(err)
		}
		on, _ := d.GetOption(mangos.OptionKeepAlive)
		after, _ := d.GetOption(mangos.OptionKeepAliveTime)
		if on != set.on || after.(time.Duration) >= 0 != set.on {
			t.Errorf("after setting %s to %v: KeepAlive = %v, KeepAliveTime = %v, want enabled = %v", set.name, set.value, on, after, set.on)
		}
	}
	d, err = s.NewDialer("parley+tcp://127.0.0.1:1", map[string]any{sp.OptionConfig: quiet(sp.Config{MaxPipes: -1})})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Dial(); err == nil || !strings.Contains(err.Error(), "MaxPipes") {
		t.Errorf("invalid Config: got %v, want an error that mentions MaxPipes", err)
	}
	if err := s.Dial("parley+tcp://" + freeport.Addr(t)); err == nil || errors.Is(err, mangos.ErrClosed) {
		t.Errorf("no listener: got %v, want an error other than ErrClosed", err)
	}
}

func TestTransportReturnsStandardMangosErrors(t *testing.T) {
	sp.RegisterTransport()
	for _, scheme := range []string{sp.Scheme, sp.SchemeTLS} {
		tran, s := transport.GetTransport(scheme), stock(t, req.NewSocket)
		if _, err := tran.NewDialer("wrong://127.0.0.1:1", s); err != mangos.ErrBadTran {
			t.Errorf("%s: NewDialer with another scheme = %v, want ErrBadTran", scheme, err)
		}
		if _, err := tran.NewListener("wrong://127.0.0.1:1", s); err != mangos.ErrBadTran {
			t.Errorf("%s: NewListener with another scheme = %v, want ErrBadTran", scheme, err)
		}
		l, err := tran.NewListener(scheme+"://127.0.0.1:0", s)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := l.Accept(); err != mangos.ErrClosed {
			t.Errorf("%s: Accept without Listen = %v, want ErrClosed", scheme, err)
		}
		_ = l.Close()
	}

	p, q := stock(t, rep.NewSocket), stock(t, req.NewSocket)
	if err := q.Dial(listenOurs(t, p, sp.Scheme, nil).Address()); err != nil {
		t.Fatal(err)
	}
	if err := q.Send(nil); err != nil {
		t.Fatal(err)
	}
	m, err := p.RecvMsg()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.Pipe.GetOption("NONSENSE"); err != mangos.ErrBadProperty {
		t.Errorf("unknown pipe property: got %v, want ErrBadProperty", err)
	}
}
