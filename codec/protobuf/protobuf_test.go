package protobuf_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/codec/protobuf"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func TestUnmarshalIntoAMessageOrAPointer(t *testing.T) {
	body, err := protobuf.Codec{}.Marshal(wrapperspb.String("tea"))
	if err != nil {
		t.Fatal(err)
	}
	var message wrapperspb.StringValue
	var pointer *wrapperspb.StringValue
	err = errors.Join(protobuf.Codec{}.Unmarshal(body, &message), protobuf.Codec{}.Unmarshal(body, &pointer))
	clear(body)
	if err != nil || message.Value != "tea" || pointer.GetValue() != "tea" {
		t.Errorf("got %q, %q and %v; want tea twice", message.Value, pointer.GetValue(), err)
	}
}

// A newer sender may have more fields than the receiver.
func TestUnknownFieldsAreAccepted(t *testing.T) {
	body, _ := protobuf.Codec{}.Marshal(wrapperspb.String("tea"))
	if err := (protobuf.Codec{}).Unmarshal(body, new(emptypb.Empty)); err != nil {
		t.Error(err)
	}
}

func TestJSONIsRejected(t *testing.T) {
	// The last two also parse as protobuf messages that have one unknown field.
	for _, body := range []string{`{"value":"tea"}`, `{}`, `[1]`, `"tea"`, `7`, `null`, `80`, `"#` + strings.Repeat("x", '#'-1) + `"`} {
		err := protobuf.Codec{}.Unmarshal([]byte(body), new(wrapperspb.StringValue))
		if err == nil || !strings.Contains(err.Error(), "is JSON") {
			t.Errorf("%s: got %v, want an error that names JSON", body, err)
		}
	}
}

func TestOtherTypesAreRejected(t *testing.T) {
	for _, v := range []any{nil, "tea", new(string), new(*string), struct{}{}, (**wrapperspb.StringValue)(nil)} {
		_, marshalErr := protobuf.Codec{}.Marshal(v)
		for _, err := range []error{marshalErr, protobuf.Codec{}.Unmarshal([]byte{8, 1}, v)} {
			if !errors.As(err, new(*codec.TypeError)) {
				t.Errorf("%T: got %v, want a TypeError", v, err)
			}
		}
	}
}
