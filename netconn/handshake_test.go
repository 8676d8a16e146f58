package netconn_test

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

// dialBare opens a raw connection to a node's connection service, without starting the handshake.
func dialBare(t *testing.T, from *parley.Node, to string) net.Conn {
	member, _ := from.Cluster.Member(to)
	paths, host := friend.Of(from.Cluster).Router(), netip.MustParseAddrPort(member.Addr).Addr()
	conn, err := underlay.DialConnections(t.Context(), paths, to, host, underlay.DialOptions{})
	must(t, err)
	return conn
}

func tlsOf(id *identity.Identity) *tls.Config {
	config := id.TLS()
	config.NextProtos = []string{"parley/connection"}
	return config
}

// dialClaiming dials the listener "test" with the certificate and instance of from, but sends claimed as the dialer's
// name.
func dialClaiming(t *testing.T, from *parley.Node, to, claimed string) error {
	conn := tls.Client(dialBare(t, from, to), tlsOf(from.Cluster.Identity()))
	request := wirefmt.DialRequest{From: claimed, Instance: from.Cluster.Instance(), Listener: "test"}.Append(nil)
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(request))), request...))
	frame := make([]byte, 2+wirefmt.MaxDialFrame)
	n, err := conn.Read(frame)
	must(t, err)
	answer, err := wirefmt.ParseDialAnswer(frame[2:n])
	must(t, err)
	if answer.Status != wirefmt.DialAccepted {
		return errors.New(answer.Text)
	}
	return nil
}

func TestDialerCannotClaimAnotherName(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		listen(t, b, "test")
		wantError(t, dialClaiming(t, a, "b", "admin"), nil, "the request is from a, but claims to be from admin")
	})
}

// An impostor accepts connections on b's port and presents m's certificate. The dialer must reject it without sending
// data.
func TestListenerMustBeTheNamedNode(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, m := start(c, "a"), start(c, "b"), start(c, "m")
		b.Net.Close()
		port := underlay.ListenConnections(friend.Of(b.Cluster).Router())
		defer port.Close()
		for range 2 { // the dial may be retried once
			go func() {
				conn, _ := port.Accept()
				defer conn.Close()
				if n, _ := io.Copy(io.Discard, tls.Server(conn, tlsOf(m.Cluster.Identity()))); n > 0 {
					t.Errorf("the impostor received %d bytes, want 0", n)
				}
			}()
		}
		wantRefused(t, a, "b", "test", identity.ErrNotMeant)
	})
}

func TestStalledHandshakeIsRetriedOnAnotherPath(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		listen(t, b, "test")
		c.SetLink("a", "b", parleytest.Link{RoundTrip: 100 * time.Millisecond})
		var dialing sync.WaitGroup
		var err error
		dialing.Go(func() { _, err = a.Dial(t.Context(), "b", "test") })
		time.Sleep(220 * time.Millisecond) // b has just accepted the connection, and the handshake is unfinished
		c.CutLink("a", "b")
		dialing.Wait()
		if s := a.Net.Stats(); err != nil || s.Relayed != 1 {
			t.Errorf("got %v and stats %+v, want one relayed connection", err, s)
		}
	})
}

func TestSilentAndMalformedDialersAreDropped(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		mute, malformed := dialBare(t, a, "b"), dialBare(t, a, "b")
		io.WriteString(malformed, "GET / HTTP/1.1\r\n\r\n")
		within(t, 10*time.Millisecond, func() {
			io.Copy(io.Discard, malformed)
			connect(t, a, b)
		})
		within(t, 10*time.Second, func() { io.Copy(io.Discard, mute) })
		if s := b.Net.Stats(); s.Refused != (netconn.Refused{Handshake: 2}) {
			t.Errorf("got %+v, want 2 refused handshakes and no other refusals", s)
		}
	})
}

func TestHandshakesAreBounded(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, other := start(c, "a"), start(c, "b"), start(c, "other")
		for range 520 {
			dialBare(t, a, "b")
		}
		connect(t, other, b)
		if s := b.Net.Stats(); s.Refused.Busy != 8 {
			t.Errorf("got %+v, want 8 connections refused as busy", s)
		}
	})
}
