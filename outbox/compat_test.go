package outbox

import (
	"context"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

// olderPeers is a Sender whose peers do not read headers.
type olderPeers struct{ fakeNode }

func (olderPeers) ReadsHeaders(context.Context, string) (bool, error) { return false, nil }

func TestOlderReceiversGetNoHeaders(t *testing.T) {
	w := newNetwork()
	w.node("old").inbox(t, "", func(_ context.Context, _ *Tx, m Message) error {
		if !m.Headers.IsZero() || string(m.Body) != "body" {
			t.Errorf("got %+v, want \"body\" without headers", m)
		}
		return nil
	})
	o, err := Open(t.TempDir(), olderPeers{w.node("new")}, w.node("new"), Config{Logger: silent, noSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	headers, _ := codec.NewHeaders("a", "b")
	if _, err := o.Put(codec.WithHeaders(t.Context(), headers), "old", "", []byte("body"), Options{}); err != nil {
		t.Fatal(err)
	}
	flush(t, o)
}
