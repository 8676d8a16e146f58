package dial

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// A sealChecker is a Cluster in which only the seal "good" is valid.
type sealChecker struct{ Cluster }

func (sealChecker) VerifySeal(_ string, seal []byte, _ string, _ ...[]byte) error {
	if string(seal) != "good" {
		return errors.New("forged")
	}
	return nil
}

// A recorder is a network that counts dials. They fail unless pipe is set.
type recorder struct {
	underlay.Network
	connects int
	first    time.Time // time of the first dial
	pipe     net.Conn
}

func (*recorder) Networks() []netip.Prefix { return nil }

func (r *recorder) DialFrom(context.Context, netip.AddrPort, netip.AddrPort) (net.Conn, error) {
	r.connects++
	r.first = cmp.Or(r.first, time.Now())
	if r.pipe == nil {
		return nil, errors.New("refused")
	}
	return r.pipe, nil
}

type connTo struct {
	net.Conn
	home string
}

func (connTo) LocalAddr() net.Addr    { return &net.TCPAddr{IP: net.IPv4(192, 168, 1, 2), Port: 40000} }
func (c connTo) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.home), Port: 7946} }

func introduced(home, peer, seal string) (*Dialer, *recorder, punchSession) {
	host := new(recorder)
	d := New(Config{Cluster: sealChecker{}, Transport: new(mlnet.Transport)})
	d.Transport.Network, d.Transport.Machine = host, host
	d.Transport.Keys = func() mlnet.Ring { return nil }
	at := netip.MustParseAddrPort(peer)
	introduction := wire.Introduction{Caller: at, Leaf: at, Seal: []byte(seal)}
	return d, host, punchSession{Introduction: introduction, request: wire.ConnectRequest{Meet: "home", Token: wire.NewToken()}, via: connTo{home: home}}
}

const publicHome, publicPeer = "198.51.100.1", "203.0.113.9:50000"

func TestHolePunchingRejectsUnsafeTargets(t *testing.T) {
	for _, c := range []struct {
		home, peer, seal string
		connects         int
	}{
		{publicHome, publicPeer, "good", maxConnects},
		{"10.0.0.1", "10.1.0.9:50000", "good", maxConnects},
		{publicHome, publicPeer, "the caller's", 0},
		{publicHome, "203.0.113.9:22", "good", 0},
		{publicHome, "192.168.1.1:8080", "good", 0},
		{publicHome, "100.64.0.1:8080", "good", 0},
		{publicHome, "[fd00::1]:8080", "good", 0},
		{"10.0.0.1", "127.0.0.1:8080", "good", 0},
		{"10.0.0.1", "169.254.7.7:8080", "good", 0},
		{"10.0.0.1", "224.0.0.1:8080", "good", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			d, host, m := introduced(c.home, c.peer, c.seal)
			d.punch(t.Context(), m, m.Leaf, maxPunch)
			if host.connects != c.connects {
				t.Errorf("%+v: got %d connects, want %d", c, host.connects, c.connects)
			}
		})
	}
}

func TestConnectsOfOneHomeAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, host, m := introduced(publicHome, publicPeer, "good")
		begun := time.Now()
		for range 100 {
			d.punch(t.Context(), m, m.Leaf, maxPunch)
		}
		if most := RequestRate.Burst + int(time.Since(begun)/RequestRate.Every); host.connects > most {
			t.Errorf("%d connects, want at most %d", host.connects, most)
		}
	})
}

func TestHolePunchingSendsBystanderOnlyTheGreeting(t *testing.T) {
	for _, isCaller := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			d, host, m := introduced(publicHome, publicPeer, "good")
			near, bystander := net.Pipe()
			host.pipe = near
			received := make(chan []byte)
			go func() { _, _ = io.WriteString(bystander, "220 a server that speaks first\r\n") }()
			go func() {
				got, _ := io.ReadAll(bystander)
				received <- got
			}()
			var conn net.Conn
			var want []byte
			if isCaller {
				conn, want = d.punchAndGreet(t.Context(), m, maxPunch), m.greeting()
			} else {
				conn, _ = d.punchAndAnswer(t.Context(), m)
			}
			if got := <-received; conn != nil || !bytes.Equal(got, want) {
				t.Errorf("the bystander got %x, want %x", got, want)
			}
		})
	}
}

func FuzzAnswer(f *testing.F) {
	fuzzing.Add(f, []byte{wire.Accepted, 'x'})
	fuzzing.Add(f, append(wire.Preamble(wire.Through, wire.Addressed("hub", nil)), wire.Accepted))
	fuzzing.Add(f, wire.Preamble(wire.Meets, wire.Introduction{Copies: true}.Append(nil)))
	f.Fuzz(func(t *testing.T, b []byte) {
		in := bytes.NewReader(b)
		a, err := parseAnswer(in, nil)
		if a.via != "" && codec.ValidName(a.via) != nil {
			t.Errorf("input %x gave the invalid relay name %q", b, a.via)
		}
		if read := b[:len(b)-in.Len()]; err == nil && a.introduction == nil && read[len(read)-1] != wire.Accepted {
			t.Errorf("input %x was accepted without a final Accepted byte", read)
		}
	})
}

func TestCallerAlternatesDelayedAndImmediatePunching(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const beyond = 50 * time.Millisecond
		d, host, m := introduced(publicHome, publicPeer, "good")
		m.Caller = netip.MustParseAddrPort("203.0.113.8:40000")
		for _, want := range []time.Duration{beyond + lagMargin, 0, beyond + lagMargin} {
			host.first = time.Time{}
			toHome, _ := net.Pipe()
			begun := time.Now()
			_, _ = d.punchAsCaller(t.Context(), Request{To: &roster.Record{Key: "leaf"}}, m, quickPunch, spliced(toHome, "home", beyond))
			if got := host.first.Sub(begun); got != want {
				t.Errorf("the first dial came after %v, want %v", got, want)
			}
		}
	})
}
