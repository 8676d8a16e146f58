package wirefmt_test

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func ExampleParseEnvelope() {
	sent := wirefmt.Envelope{
		Kind: codec.KindRequest, ID: wirefmt.NewID(7, 1), Timeout: 1500 * time.Microsecond,
		From: "node1", To: "node2", Topic: "orders", Body: []byte("two apples"),
	}
	frame, err := sent.Append(nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	got, err := wirefmt.ParseEnvelope(frame, 1<<20)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Printf("%s from %s on %s within %v: %s\n", got.Kind, got.From, got.Topic, got.Timeout, got.Body)

	_, err = wirefmt.ParseEnvelope([]byte("hello from nngcat"), 1<<20)
	fmt.Println(errors.Is(err, wirefmt.ErrNotEnvelope))
	_, err = wirefmt.ParseEnvelope(frame, 4)
	fmt.Println(err)
	// Output:
	// request from node1 on orders within 2ms: two apples
	// true
	// body is 10 bytes, the limit is 4 bytes
}

func ExampleMetadata() {
	m := wirefmt.Metadata{
		Name: "node1", Instance: 0x1122334455667788, Epoch: 42,
		Tags:     map[string]string{"zone": "eu-1"},
		Services: map[string]string{"unicast-rep": ":41234", "sp/orders": "tcp://10.0.0.5:7000"},
	}
	b, err := m.Append(nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(len(b), "bytes")
	got, err := wirefmt.ParseMetadata(b)
	fmt.Println(got.Name, got.Tags["zone"], got.Services["unicast-rep"], err)

	_, err = wirefmt.ParseMetadata([]byte{0x97, 2})
	fmt.Println(err)
	// Output:
	// 76 bytes
	// node1 eu-1 :41234 <nil>
	// metadata has format version 2, this release reads version 1 only
}
