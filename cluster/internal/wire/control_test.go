package wire

import (
	"bytes"
	"encoding/hex"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

type encoder interface{ Append([]byte) []byte }

// A format is a frame body and its encoding, which later releases must continue to read.
type format struct {
	value encoder
	parse func([]byte) (encoder, error)
	hex   string // empty if too long to list
}

func parser[T encoder](parse func([]byte) (T, error)) func([]byte) (encoder, error) {
	return func(b []byte) (encoder, error) { return parse(b) }
}

func formats() map[string]format {
	addr, token, at := netip.MustParseAddrPort("10.0.0.1:7946"), Token{0: 0xaa, 15: 0xbb}, time.UnixMilli(0x0102)
	const addrHex, tokenHex, atHex = "040a0000011f0a", "aa0000000000000000000000000000bb", "0000000000000102"
	port := Port{Instance: 7, Number: 258, Confirm: true}
	const portHex = "0000000000000007" + "0102" + "01"
	return map[string]format{
		"port":    {port, parser(ParsePort), portHex},
		"check":   {Check{addr, token, time.Second, "", Rival{}}, parser(ParseCheck), addrHex + tokenHex + "03e8"},
		"checked": {Checked{"a", addr, PortRefused}, parser(ParseChecked), "0161" + addrHex + "03"},
		"query": {Query{"a", true, 7, 258, ViewMember{Instance{"b", 8}, addr}}, parser(ParseQuery),
			"000000" + strings.Repeat("00", len(Token{})) + "0000" + "00" + "0161" + "01" + "0000000000000007" + atHex + "0000000000000008" + "0162" + addrHex},
		"view": {View{true, false, []ViewMember{{Instance{"a", 7}, addr}}, []netip.AddrPort{addr}, 2, true, 7, true, addr, true}, parser(ParseView),
			"01" + "00" + "01" + "0000000000000007" + "0161" + addrHex + "01" + addrHex + "00000002" + "01" + "0000000000000007" + "01" + addrHex + "01"},
		"departed": {Departed{"a", DepartedLeft, time.Second, addr, []byte("r"), []byte("c")}, parser(ParseDeparted),
			"0161" + "01" + "000003e8" + addrHex + "000172" + "000163"},
		"hello":   {Hello{2 * time.Second, []byte("r"), Level}, parser(ParseHello), "07d0" + "000172" + "02"},
		"welcome": {Welcome{addr, at, "k", Level}, parser(ParseWelcome), addrHex + atHex + "016b" + "02"},
		"refusal": {Refusal{RefusedTemporarily, "t", []netip.AddrPort{addr}}, parser(ParseRefusal), "01" + "000174" + "01" + addrHex},
		"stay":    {HomeList{1, 2, []string{"a", "b"}, []byte("s")}, parser(ParseHomeList), "0000000000000001" + "00000002" + "0201610162" + "000173"},
		"follow":  {&Follow{Sums: [Buckets]Sum{{1, 2}, 63: {3, 4}}, Failed: []uint64{5, 6}}, parser(ParseFollow), ""},
		"entry": {Entry{"k", true, []string{"a"}, []byte("r"), []byte("c"), []byte("s"), 0, 0}, parser(ParseEntry),
			"016b" + "01" + "010161" + "000172" + "000163" + "000173"},
		"introduction": {Introduction{addr, addr, true, []byte("s")}, parser(ParseIntroduction), addrHex + addrHex + "01" + "000173"},
		"call": {ConnectRequest{"l", port, "f", "m", token, at, []byte("s"), 0}, parser(ParseConnectRequest),
			"016c" + portHex + "0166" + "016d" + tokenHex + atHex + "000173"},
	}
}

func TestFormatsOfFrames(t *testing.T) {
	for name, f := range formats() {
		b := f.value.Append(nil)
		if got := hex.EncodeToString(b); f.hex != "" && got != f.hex {
			t.Errorf("%s is written as %s, want %s", name, got, f.hex)
		}
		if got, err := f.parse(append(b, "\x00a later field"...)); err != nil || !reflect.DeepEqual(got, f.value) {
			t.Errorf("%s: parsed %+v, %v; want %+v", name, got, err, f.value)
		}
		optional := map[string][]int{"hello": {1}, "welcome": {1}, "view": {17, 18}, "query": {33}}[name] // bytes that may be omitted
		for n := 1; n < len(b); n++ {
			if _, err := f.parse(b[:n]); (err == nil) != slices.Contains(optional, len(b)-n) {
				t.Errorf("%d of %d bytes of %s: got the error %v", n, len(b), name, err)
			}
		}
	}
}

func TestKeyOfACheckIsOptional(t *testing.T) {
	for _, c := range []Check{{}, {Key: "a~1"}, {Key: "a~1", Rival: Rival{2, 3, time.Hour, netip.MustParseAddrPort("10.0.0.1:7946")}}} {
		if got, err := ParseCheck(c.Append(nil)); err != nil || got != c {
			t.Errorf("%+v: the round trip gave %+v, %v", c, got, err)
		}
	}
}

func TestAgeOfAnEntryIsOptional(t *testing.T) {
	const withoutAge = "016b" + "00" + "00" + "0000" + "0000" + "0000"
	for down, want := range map[byte]string{DownListed: "01" + "000003e8", DownForgotten: "02" + "000003e8"} {
		b := Entry{Key: "k", Down: down, Age: time.Second}.Append(nil)
		if got := hex.EncodeToString(b); got != withoutAge+want {
			t.Errorf("written as %s, want %s", got, withoutAge+want)
		}
		if got, err := ParseEntry(append(b, "a later field"...)); err != nil || got.Down != down || got.Age != time.Second {
			t.Errorf("%x: parsed %+v, %v; want Down %d and Age 1s", b, got, err, down)
		}
		if _, err := ParseEntry(b[:len(b)-1]); err == nil {
			t.Error("a truncated age is accepted")
		}
	}
}

// A query is sent in a FrameCheck, so it must parse as a check that requests nothing.
func TestQueryIsAnEmptyCheck(t *testing.T) {
	if check, err := ParseCheck(Query{Asker: "a"}.Append(nil)); err != nil || check != (Check{}) {
		t.Errorf("a query parsed as the check %+v, %v; want an empty check", check, err)
	}
	for _, check := range []Check{{}, {Key: "a~1"}} {
		if query, err := ParseQuery(check.Append(nil)); err == nil {
			t.Errorf("the check %+v parsed as the query %+v, want an error", check, query)
		}
	}
}

func FuzzFrames(f *testing.F) {
	all := formats()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		fuzzing.Add(f, all[name].value.Append(nil))
	}
	fuzzing.Add(f, Check{Key: "a~1"}.Append(nil))
	fuzzing.Add(f, Entry{Key: "a~1", Down: DownListed, Age: time.Hour}.Append(nil))
	fuzzing.Add(f, Message(KindError, "Error", "a reason"))
	f.Fuzz(func(t *testing.T, b []byte) {
		for name, format := range all {
			fuzzing.AllocsWithin(t, 64<<10+8*len(b), func() { _, _ = format.parse(b) })
			value, err := format.parse(b)
			if err != nil {
				continue
			}
			written := value.Append(nil)
			if again, err := format.parse(written); err != nil || !bytes.Equal(again.Append(nil), written) {
				t.Errorf("%s: input %x encoded as %x, but the round trip gave %+v, %v", name, b, written, again, err)
			}
		}
		if body, err := ReadPreamble(bytes.NewReader(b)); err == nil && !bytes.HasPrefix(b, Sized(body)) {
			t.Errorf("input %x gave the preamble %x, which does not match it", b, body)
		}
		if key, msg := CutAddressed(b); key != "" && !bytes.Equal(Addressed(key, msg), b) {
			t.Errorf("input %x gave key %q and message %x, which encode differently", b, key, msg)
		}
		if text := ErrorText(b); !bytes.HasSuffix(b, []byte(text)) {
			t.Errorf("input %x gave the text %q, which is not its suffix", b, text)
		}
	})
}

func TestErrorText(t *testing.T) {
	for _, text := range []string{"short", "a reason that has more than thirty-one bytes"} {
		if got := ErrorText(Message(KindError, "Error", text)); got != text {
			t.Errorf("got %q, want %q", got, text)
		}
	}
}

func TestInstanceIDEndsWithAChecksum(t *testing.T) {
	seen := make(map[uint64]bool)
	for range 1000 {
		instance := NewInstance()
		if instance != withCheck(instance>>checkBits) || instance == 0 {
			t.Fatalf("got instance %016x, want it non-zero with a valid checksum", instance)
		}
		seen[instance%Buckets] = true
	}
	if len(seen) < Buckets/2 {
		t.Errorf("the instances fall into %d buckets, want at least %d", len(seen), Buckets/2)
	}
	if known := uint64(0x0000000001_3c6ef3); withCheck(1) != known {
		t.Errorf("the checksum has changed: %016x", withCheck(1))
	}
}
