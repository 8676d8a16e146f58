package client

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/api/apitest"
	"github.com/parley-mesh/parley/codec"
)

func send(ctx context.Context, c *Client, node string, body []byte) error {
	_, err := c.Deliver(ctx, api.Delivery{Kind: api.KindSend, Target: api.Target{Node: node}, Body: body})
	return err
}

// The agent gets the Delivery that the client was given, and the client gets the agent's Result.
func TestDeliveriesCrossTheSocket(t *testing.T) {
	a := &apitest.Scripted{}
	c := serve(t, a)
	headers, err := codec.NewHeaders("a", "1=2")
	if err != nil {
		t.Fatal(err)
	}
	node := api.Target{Node: "n 2&=?", Topic: "tö/pic", Wait: true, TTL: 90 * time.Second, Key: "k&=?"}
	stored := api.Target{Node: "@w", TTL: time.Hour, Key: "k", Force: true, Once: true}
	group := api.Target{Node: "@w", Topic: "t"}
	owned := api.Target{Node: "@w", Topic: "t", Owner: "o"}
	body := []byte{0, 1, 2, 255, '\n'}
	for _, d := range []api.Delivery{
		{Kind: api.KindSend, Target: node, Body: body, Headers: headers},
		{Kind: api.KindSend, Target: group, Body: []byte{}},
		{Kind: api.KindSend, Target: group, Body: body, Trace: true},
		{Kind: api.KindSend, Target: owned, Body: body, Trace: true},
		{Kind: api.KindSend, Target: group, Trace: true, DryRun: true},
		{Kind: api.KindSend, Target: owned, Trace: true, DryRun: true},
		{Kind: api.KindRequest, Target: owned, Body: body, Headers: headers},
		{Kind: api.KindPush, Target: owned, Body: body, Headers: headers},
		{Kind: api.KindOutbox, Target: stored, Body: body, Headers: headers},
		{Kind: api.KindBroadcast, Target: api.Target{Topic: "t"}, Body: body},
		{Kind: api.KindBroadcast, Target: api.Target{Node: "@w", Reliable: true, Alive: true}, Body: body, Headers: headers},
		{Kind: api.KindPublish, Target: api.Target{Topic: "t", Acked: true, Keep: true}, Body: body, Headers: headers},
	} {
		want, _ := new(apitest.Scripted).Deliver(t.Context(), d)
		got, err := c.Deliver(t.Context(), d)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v: got %+v, %v; want %+v", d, got, err, want)
		}
		if !reflect.DeepEqual(a.Delivery, d) {
			t.Errorf("the agent got %+v, want %+v", a.Delivery, d)
		}
	}
}
