//go:build integration

package leaves

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// box starts a plain TCP server on a new host and returns its address.
func (w *world) box(serve func(host *simnet.Process, conn net.Conn)) string {
	host := w.net.Start(w.newAddress(false))
	w.t.Cleanup(host.Kill)
	l, err := host.Listen(netip.AddrPortFrom(host.Addr(), 8000).String())
	must(w.t, err)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				serve(host, conn)
				_, _ = io.Copy(io.Discard, conn) // unread bytes would reset the connection
			}()
		}
	}()
	return l.Addr().String()
}

// forward splices conn to address, after sending head to it.
func forward(host *simnet.Process, conn net.Conn, address string, head []byte) {
	if onward, err := host.DialContext(context.Background(), address); err == nil {
		defer onward.Close()
		_, _ = onward.Write(head)
		underlay.Splice(conn, onward, io.Copy)
	}
}

// strictProxy is an HTTP proxy that requires credentials and allows only TLS with a server name, to port 443.
func strictProxy(host *simnet.Process, conn net.Conn) {
	r, err := http.ReadRequest(bufio.NewReader(conn))
	if err != nil || r.Header.Get("Proxy-Authorization") == "" || !strings.HasSuffix(r.Host, ":443") {
		_, _ = io.WriteString(conn, "HTTP/1.1 403 Forbidden\r\n\r\n")
		return
	}
	_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
	hello := make([]byte, 4096)
	if n, _ := conn.Read(hello); hello[0] == 0x16 && bytes.Contains(hello, []byte(middlebox.ServerName)) {
		forward(host, conn, r.Host, hello[:n])
	}
}

func TestLeafPassesProxyThatAdmitsOnlyTLS(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub", func(c *parley.Config) { c.Bind = "0.0.0.0:443" })
		other := w.leaf("other")
		proxy := w.box(strictProxy)
		laptop := w.prepare("laptop", false, func(c *parley.Config) { c.Cluster.Proxy = "ann:s3cret@" + proxy })
		w.net.Add(simnet.Fault{Cut: true, Hits: func(from, to netip.Addr) bool {
			return from == laptop.first && (to == hub.first || to == other.first)
		}})
		must(t, laptop.Join(t.Context()))
		w.settle()
		for _, peer := range []*node{hub, other} {
			must(t, laptop.Mail.Send(t.Context(), peer.Name(), "out", nil))
			must(t, peer.Mail.Send(t.Context(), laptop.Name(), "in", nil))
		}
		if !laptop.Cluster.Reach().Forced || strings.Contains(laptop.log.String(), "s3cret") {
			t.Error("the node was not forced to be a leaf, or it logged the password")
		}
	})
}

func TestProxyNeedsALeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		for i, cfg := range []cluster.Config{
			{Proxy: "ann:s3cret@proxy:1", Name: "a"},
			{Proxy: "ann:s3cret@proxy:1", Security: w.security("b"), Leaf: cluster.LeafNever},
			{Proxy: "ann:s3cret@proxy", Security: w.security("c")},
		} {
			if err, ok := cfg.Check().(*cluster.ConfigError); !ok || err.Field != "Proxy" || strings.Contains(err.Error(), "s3cret") {
				t.Errorf("configuration %d: got %v, want a Proxy error without the password", i, err)
			}
		}
	})
}

func TestJoinNamesAWebServer(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		public, key, _ := ed25519.GenerateKey(nil)
		template := &x509.Certificate{Subject: pkix.Name{CommonName: "Hotel"}, DNSNames: []string{"login.example"}}
		der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
		must(t, err)
		https := func(config *tls.Config) string {
			config.Certificates = []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
			return w.box(func(_ *simnet.Process, conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
		}
		portal := w.box(func(_ *simnet.Process, conn net.Conn) { _, _ = io.WriteString(conn, "HTTP/1.1 302 Found\r\n\r\n") })
		laptop := w.prepare("laptop", true)
		for seed, want := range map[string]middlebox.WebError{
			portal:               {},
			https(&tls.Config{}): {TLS: true, Issuer: "CN=Hotel"},
			https(&tls.Config{NextProtos: []string{"parley/certified"}}): {TLS: true, Issuer: "CN=Hotel"},
			https(&tls.Config{NextProtos: []string{"h2"}}):               {TLS: true},
			https(&tls.Config{MaxVersion: tls.VersionTLS12}):             {TLS: true},
		} {
			_, err := laptop.Cluster.Join(t.Context(), seed)
			if got, ok := errors.AsType[*middlebox.WebError](err); !ok || *got != want {
				t.Errorf("%v; want %v", err, &want)
			}
		}
	})
}

func TestBothEndsNameTheProxyProtocol(t *testing.T) {
	for _, header := range []string{"PROXY TCP4 10.2.0.1 10.1.0.1 40000 7946\r\n", "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"} {
		simulate(t, func(t *testing.T, w *world) {
			hub := w.member("hub")
			balancer := w.box(func(host *simnet.Process, conn net.Conn) { forward(host, conn, hub.Addr(), []byte(header)) })
			laptop := w.prepare("laptop", true, func(c *parley.Config) { c.Seeds = nil })
			if _, err := laptop.Cluster.Join(t.Context(), balancer); !errors.Is(err, middlebox.ErrProxyProtocol) {
				t.Errorf("Join returned %v, want ErrProxyProtocol", err)
			}
			w.until("the hub logs it", func() bool { return strings.Contains(hub.log.String(), "PROXY protocol") })
			if r := hub.Cluster.Rejections(); r[0].Reason != middlebox.ErrProxyProtocol.Error() || hub.Cluster.Stats().Strangers.ForeignStreams == 0 {
				t.Errorf("the hub did not list and count the rejection: %+v", r)
			}
		})
	}
}

func TestJoinNamesAStalledHandshake(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		mute, silent := w.box(func(*simnet.Process, net.Conn) {}), w.newAddress(false)
		w.net.Power(silent, false)
		keyOnly := func(c *parley.Config) { c.Cluster.Security, c.Cluster.Key = nil, make([]byte, 32) }
		for _, n := range []*node{w.prepare("certified", true), w.prepare("keyed", true, keyOnly)} {
			for seed, want := range map[string]bool{mute: true, silent.String(): false} {
				if _, err := n.Cluster.Join(t.Context(), seed); errors.As(err, new(*middlebox.StallError)) != want {
					t.Errorf("%s: %v; want a stall: %v", n.Name(), err, want)
				}
			}
		}
	})
}
