package broadcast

import (
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/codec"
)

func TestReliableCarriesHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		sender, receiver := n.add("sender", nil, Config{}), n.add("receiver", nil, Config{})
		headers, err := codec.NewHeaders("trace", "1")
		if err != nil {
			t.Fatal(err)
		}
		ctx := codec.WithHeaders(t.Context(), headers)
		if _, err := sender.all.Reliable(ctx, "t", nil); err != nil || receiver.got.last().Headers != headers {
			t.Errorf("got %v and %v, want %v", receiver.got.last().Headers, err, headers)
		}
	})
}
