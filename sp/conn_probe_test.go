package sp_test

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/pair"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"

	"github.com/parley-mesh/parley/sp"
)

// Probe checks the listener's role without becoming its peer.
func TestProbe(t *testing.T) {
	t.Parallel()
	probe := func(url, role string) error { return sp.Probe(within(t, soon), url, role, sp.Config{}) }
	for role, open := range map[string]func() (mangos.Socket, error){"pair": pair.NewSocket, "push": push.NewSocket, "rep": rep.NewSocket} {
		s := stock(t, open)
		taken := attached(s)
		url := listenStock(t, s)
		for range 3 {
			if err := probe(url, role); err != nil {
				t.Error(err)
			}
		}
		if err := probe(url, "pub"); !errors.Is(err, sp.ErrHandshake) {
			t.Error(err)
		}
		_ = s.Close()
		if len(taken) > 0 {
			t.Errorf("the probe became a peer of the %s", role)
		}
	}
	ours := newReplier(t, echo, sp.Config{})
	if err := probe(ours.URL(), "rep"); err != nil {
		t.Error(err)
	}
	if err := probe(ours.URL(), "pull"); !errors.Is(err, sp.ErrHandshake) {
		t.Error(err)
	}
	if st := ours.Stats(); st.Accepted != 0 {
		t.Errorf("stats = %+v, want Accepted 0", st)
	}
}

func TestProbeErrors(t *testing.T) {
	if err := sp.Probe(t.Context(), "tcp://127.0.0.1:1", "rep", sp.Config{}); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Error(err)
	}
	if err := sp.Probe(t.Context(), "tcp://127.0.0.1:1", "nonsense", sp.Config{}); err == nil {
		t.Error("Probe accepted an unknown role")
	}
	if err := sp.Probe(t.Context(), "inproc://x", "rep", sp.Config{}); !isURLError(err) {
		t.Error(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	accepted := make(chan net.Conn, 1)
	go func() {
		if c, err := l.Accept(); err == nil {
			accepted <- c
			_, _ = io.Copy(io.Discard, c)
		}
	}()
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error)
	go func() { failed <- sp.Probe(ctx, "tcp://"+l.Addr().String(), "rep", sp.Config{}) }()
	c := <-accepted // never responds
	defer c.Close()
	cancel()
	if err := <-failed; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// After TLS probes are cancelled at various stages, the listener still answers a probe.
func TestCancelledTLSProbesLeaveListenerUsable(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	rep, err := sp.ListenReplier("tls+tcp://127.0.0.1:0", echo, quiet(sp.Config{TLS: ca.mutual("node1")}))
	if err != nil {
		t.Fatal(err)
	}
	defer rep.Close()
	for i := range 100 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*100*time.Microsecond)
		_ = sp.Probe(ctx, rep.URL(), "rep", sp.Config{TLS: ca.mutual("node1")})
		cancel()
	}
	if err := sp.Probe(within(t, soon), rep.URL(), "rep", sp.Config{TLS: ca.mutual("node1")}); err != nil {
		t.Error(err)
	}
}
