package main

import (
	"errors"
	"fmt"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/parley-mesh/parley/bench/internal/orderpb"
)

// largeCallers is how many calls are outstanding in the tests of large orders.
const largeCallers = 8

// The numbers of items make orders of about 1 KiB and 64 KiB in JSON.
const (
	fewItems  = 10
	manyItems = 680

	largeField = 64 << 10 // bytes of readings, or of an attachment
)

var errOrderDiffers = errors.New("the reply differs from the order that was sent")

// newOrder returns the request for a kind that has orders. Every peer gets the same one.
func newOrder(k kind) *orderpb.Order {
	order := &orderpb.Order{Id: "order-2027-000017"}
	random := rand.NewChaCha8([32]byte{})
	switch k {
	case nested, nestedJSON:
		order.Customer, order.Items = newCustomer(), newItems(fewItems)
	case structs:
		order.Customer, order.Items = newCustomer(), newItems(manyItems)
	case floats:
		order.Readings = make([]float64, largeField/8)
		for i := range order.Readings {
			order.Readings[i] = float64(random.Uint64()%100_000) / 100
		}
	case blob:
		order.Attachment = make([]byte, largeField)
		random.Read(order.Attachment)
	}
	return order
}

func newCustomer() *orderpb.Customer {
	return &orderpb.Customer{Name: "Ada Lovelace", Address: &orderpb.Address{Street: "12 St James's Square", City: "London"}}
}

func newItems(n int) []*orderpb.Item {
	items := make([]*orderpb.Item, n)
	for i := range items {
		items[i] = &orderpb.Item{
			Sku:   fmt.Sprint("TEA-", 10_000+i),
			Name:  "Green tea, loose leaf, 250 g",
			Count: int64(i + 1),
			Price: 7.25,
			Gift:  true,
		}
	}
	return items
}

// orderCaller returns a roundTrip that ignores its body, passes order to echo and checks the reply. Only the first
// reply is compared in full, because that costs about as much as decoding it.
func orderCaller(order *orderpb.Order, echo func(*orderpb.Order) (*orderpb.Order, error)) roundTrip {
	isFirst := true
	return func(body []byte) ([]byte, error) {
		reply, err := echo(order)
		if err != nil {
			return nil, err
		}
		if !haveSameOutline(order, reply) || isFirst && !proto.Equal(order, reply) {
			return nil, errOrderDiffers
		}
		isFirst = false
		return body, nil
	}
}

func haveSameOutline(a, b *orderpb.Order) bool {
	return a.GetId() == b.GetId() &&
		a.GetCustomer().GetAddress().GetCity() == b.GetCustomer().GetAddress().GetCity() &&
		len(a.GetItems()) == len(b.GetItems()) &&
		len(a.GetReadings()) == len(b.GetReadings()) &&
		len(a.GetAttachment()) == len(b.GetAttachment())
}
