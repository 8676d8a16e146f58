package codec_test

import (
	"fmt"

	"github.com/parley-mesh/parley/codec"
)

// This example encodes a value as a message body and decodes it again. Any Codec can be used in the same way.
func Example() {
	type Order struct {
		Item     string `json:"item"`
		Quantity int    `json:"quantity"`
	}
	var c codec.Codec = codec.JSON{}
	body, err := c.Marshal(Order{Item: "apple", Quantity: 3})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Printf("%s\n", body)

	var order Order
	if err := c.Unmarshal(body, &order); err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(order.Quantity, order.Item)
	// Output:
	// {"item":"apple","quantity":3}
	// 3 apple
}

func ExampleValidName() {
	fmt.Println(codec.ValidName("node1"))
	fmt.Println(codec.ValidName("node 1"))
	// Output:
	// <nil>
	// node name "node 1" contains ' ' at byte 4; allowed: 1 to 63 bytes of a-z A-Z 0-9 . _ - that begin with a letter or digit
}

func ExampleMsgpack() {
	type Order struct {
		ID   int    `codec:"id"`
		Item string `codec:"item"`
	}
	var c codec.Codec = codec.Msgpack{}
	b, err := c.Marshal(Order{ID: 7, Item: "apple"})
	if err != nil {
		fmt.Println(err)
		return
	}
	var got Order
	err = c.Unmarshal(b, &got)
	fmt.Println(len(b), got, err)

	err = c.Unmarshal([]byte{0xdd, 0xff, 0xff, 0xff, 0xff}, &got)
	fmt.Println(err)
	// Output:
	// 16 {7 apple} <nil>
	// malformed msgpack: truncated: 4294967295 values in 0 bytes
}
