package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/parley-mesh/parley/bench/internal/orderpb"
)

var orderKinds = []kind{nested, nestedJSON, structs, floats, blob}

func TestOrdersHaveTheDocumentedSizes(t *testing.T) {
	sizeInJSON := func(m proto.Message) int {
		text, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return len(text)
	}
	for _, c := range []struct {
		kind kind
		size func(proto.Message) int
		want int
	}{
		{nestedJSON, sizeInJSON, 1 << 10},
		{nested, proto.Size, 630},
		{structs, sizeInJSON, 64 << 10},
		{structs, proto.Size, 38 << 10},
		{floats, proto.Size, 64 << 10},
		{blob, proto.Size, 64 << 10},
	} {
		if got := c.size(newOrder(c.kind)); got < c.want*9/10 || got > c.want*11/10 {
			t.Errorf("%s: got %d bytes, want about %d", c.kind, got, c.want)
		}
	}
}

func TestOrderCallerRejectsAWrongReply(t *testing.T) {
	order := newOrder(nested)
	reply := proto.CloneOf(order)
	call := orderCaller(order, func(*orderpb.Order) (*orderpb.Order, error) { return reply, nil })
	expect := func(what string, want error) {
		if _, err := call(nil); err != want {
			t.Errorf("%s: got %v, want %v", what, err, want)
		}
	}
	reply.Items[3].Count++
	expect("a wrong count in the first reply", errOrderDiffers)
	reply.Items[3].Count--
	expect("the same order", nil)
	reply.Items = reply.Items[1:]
	expect("a missing item in a later reply", errOrderDiffers)
}

func TestPeersEchoOrders(t *testing.T) {
	for _, name := range []string{"ask", "grpc"} {
		for _, k := range orderKinds {
			t.Run(name+"/"+string(k), func(t *testing.T) {
				p := ours(nil)[name]
				addr, err := p.receive(task{kind: k}, nil)
				if err != nil {
					t.Fatal(err)
				}
				to, err := p.connect(task{kind: k, receiver: addr})
				if err != nil {
					t.Fatal(err)
				}
				defer to.close()
				call, err := to.caller()
				if err != nil {
					t.Fatal(err)
				}
				if err := ask(call, newRequest(callSize, noWait)); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

func TestOrdersAreComparedWithGRPCOnly(t *testing.T) {
	for _, k := range orderKinds {
		b := bench{peers: []string{"nats-tls", "grpc-tls", "ask-tls"}, tests: []string{string(k)}, sizes: []int{callSize, 1 << 10}}
		want := []key{{string(k), callSize, "grpc-tls", 2}, {string(k), callSize, "ask-tls", 2}}
		if got := b.plan(); !slices.Equal(got, want) {
			t.Errorf("got the plan %v, want %v", got, want)
		}
		b.samples = map[key][]sample{want[0]: {{rate: 100}}, want[1]: {{rate: 300}}}
		var table strings.Builder
		b.calls(&table)
		if !strings.Contains(table.String(), "calls/s | 300 | – | – | 100 | 3.00 ") {
			t.Errorf("%s: the ratio of rates is missing from %s", k, &table)
		}
	}
}
