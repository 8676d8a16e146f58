package codec

import (
	"bytes"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestParseRelay(t *testing.T) {
	for _, row := range []struct {
		in     string
		hop    RelayHop
		result RelayResult
		err    error // the expected error of ParseRelay
	}{
		{in: "", err: ErrTruncated},
		{in: "\x00x", err: ErrKind},
		{in: "\x01", hop: HopToRelay, result: RelayAnswered},
		{in: "\x01x", hop: HopToRelay, result: RelayAnswered},
		{in: "\x02xy", hop: HopToReceiver, result: RelayNotDelivered},
		{in: "\x03x", hop: HopSignedToRelay, result: RelayUnknown},
		{in: "\x04x", hop: HopSignedToReceiver, result: RelaySigned},
		{in: "\x05x", err: ErrKind},
		{in: "P\x01", err: ErrKind},
	} {
		b := []byte(row.in)
		hop, envelope, err := ParseRelay(b)
		if hop != row.hop || !errors.Is(err, row.err) || err == nil && !bytes.Equal(envelope, b[1:]) {
			t.Errorf("ParseRelay(%q) = %v, %q, %v; want hop %v and error %v", row.in, hop, envelope, err, row.hop, row.err)
		}
		result, rest, err := ParseRelayAnswer(b)
		if result != row.result || (err == nil) != (row.result != 0) || err == nil && !bytes.Equal(rest, b[1:]) {
			t.Errorf("ParseRelayAnswer(%q) = %v, %q, %v; want result %v", row.in, result, rest, err, row.result)
		}
		if err != nil {
			wantTyped(t, err)
		}
	}
}

func TestSealed(t *testing.T) {
	b := AppendSealed([]byte("x"), []byte("seal"), []byte("message"))
	seal, message, err := ParseSealed(b[1:])
	if string(seal) != "seal" || string(message) != "message" || err != nil {
		t.Errorf("got %q, %q, %v; want seal, message, nil", seal, message, err)
	}
	for _, cut := range []int{0, 1, SealedOverhead + 3} {
		if _, _, err := ParseSealed(b[1 : 1+cut]); !errors.Is(err, ErrTruncated) {
			t.Errorf("first %d bytes: got %v, want ErrTruncated", cut, err)
		}
	}
}

// FuzzRelay checks that parsing a relayed message loses no bytes.
func FuzzRelay(f *testing.F) {
	fuzzing.Add(f, []byte{})
	fuzzing.Add(f, []byte{byte(HopToRelay), envelopeMagic, Version})
	fuzzing.Add(f, AppendSealed([]byte{byte(HopSignedToReceiver)}, []byte("seal"), []byte("message")))
	fuzzing.Add(f, []byte{byte(RelaySigned), 255, 255, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			_, _, _ = ParseRelay(b)
			_, _, _ = ParseRelayAnswer(b)
			_, _, _ = ParseSealed(b)
		})
		hop, rest, err := ParseRelay(b)
		if err != nil {
			wantTyped(t, err)
		} else if !bytes.Equal(append([]byte{byte(hop)}, rest...), b) {
			t.Errorf("%x parses to hop %v and %x, which encode differently", b, hop, rest)
		}
		if result, _, err := ParseRelayAnswer(b); (err == nil) != (hop != 0) || uint8(result) != uint8(hop) {
			t.Errorf("%x: %v as a message, %v (%v) as an answer", b, hop, result, err)
		}
		if seal, message, err := ParseSealed(b); err != nil {
			wantTyped(t, err)
		} else if !bytes.Equal(AppendSealed(nil, seal, message), b) {
			t.Errorf("%x parses to seal %x and message %x, which encode differently", b, seal, message)
		}
	})
}
