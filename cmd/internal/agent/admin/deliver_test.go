package admin_test

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

func send(ctx context.Context, c *admin.Client, node string, body []byte) error {
	_, err := c.Deliver(ctx, api.Delivery{Kind: api.KindSend, Node: node, Body: body})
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
	node := api.SendOptions{Node: "n2", Topic: "tö/pic", Wait: true, TTL: 90 * time.Second, Key: "k&=?"}
	stored := api.SendOptions{Node: "@w", Topic: "t", TTL: time.Hour, Key: "k", Force: true, Once: true}
	group := api.SendOptions{Node: "@w", Topic: "t"}
	owned := api.SendOptions{Node: "@w", Topic: "t", Owner: "o"}
	body := []byte{0, 1, 2, 255, '\n'}
	for _, d := range []api.Delivery{
		{Kind: api.KindSend, SendOptions: node, Body: body, Headers: headers},
		{Kind: api.KindSend, SendOptions: group},
		{Kind: api.KindSend, SendOptions: group, Body: body, Trace: true},
		{Kind: api.KindSend, SendOptions: owned, Body: body, Trace: true},
		{Kind: api.KindSend, SendOptions: group, Trace: true, DryRun: true},
		{Kind: api.KindSend, SendOptions: owned, Trace: true, DryRun: true},
		{Kind: api.KindRequest, SendOptions: owned, Body: body, Headers: headers},
		{Kind: api.KindRequest, Node: "@w", Topic: "t", Owner: "\xff\x00", Body: body},
		{Kind: api.KindPush, SendOptions: owned, Body: body, Headers: headers},
		{Kind: api.KindOutbox, SendOptions: stored, Body: body, Headers: headers},
		{Kind: api.KindBroadcast, Topic: "t", Body: body},
		{Kind: api.KindBroadcast, Node: "@w", Topic: "t", Reliable: true, Alive: true, Body: body, Headers: headers},
		{Kind: api.KindPublish, Topic: "t", Acked: true, Keep: true, Body: body, Headers: headers},
	} {
		want, _ := new(apitest.Scripted).Deliver(t.Context(), d)
		got, err := c.Deliver(t.Context(), d)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v: got %+v, %v; want %+v", d, got, err, want)
		}
		a.Delivery.Put = d.Put // the agent sets these options itself
		if len(a.Delivery.Body) == 0 {
			a.Delivery.Body = nil
		}
		if !reflect.DeepEqual(a.Delivery, d) {
			t.Errorf("the agent got %+v, want %+v", a.Delivery, d)
		}
	}
}
