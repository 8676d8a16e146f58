package sp_test

import (
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func TestListenerWithoutHandshakeSlotsReportsOverload(t *testing.T) {
	ca := newAuthority(t)
	cfg := sp.Config{TLS: ca.mutual("node1"), HandshakeTimeout: time.Hour, MaxPending: 1}
	friend.Of(&cfg).ExplainFull = true
	rep := newTLSReplier(t, echo, cfg)
	dialTCP(t, rep.URL()[len("tls+"):])
	testwait.For(t, "the slot is taken", func() bool { return rep.Stats().Pending == 1 })

	// Some systems discard the report if the reset follows it closely.
	testwait.For(t, "the report", func() bool {
		_, err := sp.DialRequestConn(within(t, soon), rep.URL(), quiet(sp.Config{TLS: ca.mutual("node2")}))
		if err == nil || errors.Is(err, sp.ErrIdentity) {
			t.Fatalf("dial = %v, want an error other than ErrIdentity", err)
		}
		return errors.Is(err, tcp.ErrOverloaded)
	})
}
