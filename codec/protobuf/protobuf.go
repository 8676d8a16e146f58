// Package protobuf encodes typed calls as Protocol Buffers. It is a separate package, so that other programs do not link
// the protobuf runtime.
//
//	node, err := parley.Start(parley.Config{Name: "shop", Handler: mux, Codec: protobuf.Codec{}})
//	price, err := parley.Ask[*pb.Price](ctx, node, "store", "price", &pb.Item{Name: "tea"})
package protobuf

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"github.com/parley-mesh/parley/codec"
	"google.golang.org/protobuf/proto"
)

// Codec is a [codec.Codec] for pointers to generated messages. For a request or reply without content, use
// *emptypb.Empty. Any other type results in a [*codec.TypeError].
type Codec struct{}

var errJSON = errors.New("the body is JSON; give both nodes the same Config.Codec")

// Name returns "protobuf".
func (Codec) Name() string { return "protobuf" }

// Marshal calls proto.Marshal.
func (Codec) Marshal(v any) ([]byte, error) {
	m, ok := v.(proto.Message)
	if !ok {
		return nil, typeError(reflect.TypeOf(v))
	}
	return proto.Marshal(m)
}

// Unmarshal decodes b into the message v. If v points to a pointer, it stores a new message there.
//
// Protobuf skips unknown fields, and some JSON texts consist only of such fields. Unmarshal rejects those, too.
func (Codec) Unmarshal(b []byte, v any) error {
	m, err := target(v)
	if err != nil {
		return err
	}
	err = proto.Unmarshal(b, m)
	if (err != nil || len(m.ProtoReflect().GetUnknown()) > 0) && json.Valid(b) {
		return errJSON
	}
	return err
}

func target(v any) (proto.Message, error) {
	pointer := reflect.ValueOf(v)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return nil, typeError(reflect.TypeOf(v))
	}
	if m, ok := v.(proto.Message); ok {
		return m, nil
	}
	t := pointer.Type().Elem()
	if t.Kind() == reflect.Pointer {
		if m, ok := reflect.TypeAssert[proto.Message](reflect.New(t.Elem())); ok {
			pointer.Elem().Set(reflect.ValueOf(m))
			return m, nil
		}
	}
	return nil, typeError(t)
}

func typeError(t reflect.Type) error {
	return &codec.TypeError{Codec: "protobuf", Type: fmt.Sprint(t), Allowed: "a pointer to a generated message"}
}
