package wirefmt

import (
	"bytes"
	"errors"
	"net/netip"
	"reflect"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestRecord(t *testing.T) {
	md := Metadata{Name: "node1", Instance: 7, Epoch: 1}
	inner, err := md.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	if IsRecord(inner) {
		t.Fatal("metadata looks like a record")
	}
	for name, addr := range map[string]string{"record-v4": "10.0.0.1:7946", "record-v6": "[fd00::1]:1"} {
		r := Record{Addr: netip.MustParseAddrPort(addr), Stamp: 1 << 40, Metadata: inner, Seal: []byte("seal")}
		b, err := r.Append([]byte("x"))
		if err != nil || b[0] != 'x' || !IsRecord(b[1:]) || len(b)-1 != RecordSize(r.Addr.Addr(), len(inner), 4) {
			t.Fatalf("got error %v and %x, want the prefix followed by a record of RecordSize bytes", err, b)
		}
		again, err := ParseRecord(golden(t, name, b[1:]))
		if err != nil || !reflect.DeepEqual(again, r) {
			t.Errorf("got %+v, %v; want %+v", again, err, r)
		}
		for i := range len(b) - len(r.Seal) - 1 {
			if _, err := ParseRecord(b[1 : 1+i]); !errors.As(err, new(*scan.FormatError)) {
				t.Errorf("first %d bytes: got %v, want a FormatError", i, err)
			}
		}
	}
	for _, addr := range []netip.AddrPort{{}, netip.MustParseAddrPort("10.0.0.1:0"), netip.MustParseAddrPort("[::ffff:10.0.0.1]:1"), netip.MustParseAddrPort("[fe80::1%eth0]:1")} {
		r := Record{Addr: addr, Metadata: inner}
		if b, err := r.Append(nil); !errors.As(err, new(*scan.FormatError)) || b != nil {
			t.Errorf("%v: got %v, want a FormatError and no bytes", addr, err)
		}
	}
	r := Record{Addr: netip.MustParseAddrPort("10.0.0.1:7946"), Metadata: inner, Seal: make([]byte, MaxMetadata)}
	var limit *codec.LimitError
	if _, err := r.Append(nil); !errors.As(err, &limit) || limit.Size <= limit.Limit {
		t.Errorf("oversized record: got %v, want a LimitError", err)
	}
}

func FuzzParseRecord(f *testing.F) {
	md := Metadata{Name: "node1", Instance: 7, Epoch: 1, Tags: map[string]string{"a": "b"}}
	inner, err := md.Append(nil)
	if err != nil {
		f.Fatal(err)
	}
	for _, addr := range []string{"10.0.0.1:7946", "[fd00::1]:1"} {
		r := Record{Addr: netip.MustParseAddrPort(addr), Stamp: 9, Metadata: inner, Seal: []byte("seal")}
		b, err := r.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b)
	}
	fuzzing.Add(f, inner)
	for _, b := range goldenFiles(f, "record-") {
		fuzzing.Add(f, b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseRecord(b) })
		r, err := ParseRecord(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		if again, err := r.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}
