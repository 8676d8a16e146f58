package unicast

import (
	"context"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/sp"
)

// certified is the nowhere Directory with an identity.
type certified struct {
	nowhere
	id *identity.Identity
}

func (c certified) Identity() *identity.Identity { return c.id }

// FuzzProven feeds a Messenger arbitrary input from the authenticated node x. The handler must always see x as the
// sender.
func FuzzProven(f *testing.F) {
	ids := make(map[string]*identity.Identity)
	dir, made := fuzzing.Dir(f)
	a, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
	for _, name := range []string{"node1", "x"} {
		if made && err == nil {
			_, err = a.Issue(filepath.Join(dir, name), name, pki.Leaf{})
		}
		if err == nil {
			ids[name], err = identity.Load(filepath.Join(dir, name))
		}
		if err != nil {
			f.Fatal(err)
		}
	}
	m, err := ListenOn(certified{id: ids["node1"]}, nil, Config{MaxMessage: 200, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { m.Close() })
	_, peer, err := identity.PeerOf(ids["x"].Certificate())
	if err != nil {
		f.Fatal(err)
	}

	encode := func(e wirefmt.Envelope) []byte {
		b, err := e.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		return b
	}
	for i, name := range []string{"x", "y"} {
		e := wirefmt.Envelope{Kind: codec.KindRequest, ID: wirefmt.NewID(7, uint64(i)), From: name, To: "node1", ToInstance: 42, Topic: "a", Body: []byte("hello")}
		fuzzing.Add(f, encode(e))
	}
	var handled []Message
	m.handler = HandlerFunc(func(_ context.Context, msg Message) ([]byte, error) {
		handled = append(handled, msg)
		return nil, nil
	})
	f.Fuzz(func(t *testing.T, b []byte) {
		handled = nil
		fuzzing.Allocs(t, len(b), func() {
			in := sp.Inbound{Body: b, Remote: &net.TCPAddr{}, Peer: peer.String()}
			_ = m.onRequest(context.Background(), in)
			m.onPush(context.Background(), in)
		})
		for _, msg := range handled {
			if !msg.Proven || msg.From != "x" {
				t.Errorf("x sent %x: the handler got %+v, want a proven message from x", b, msg)
			}
		}
	})
}
