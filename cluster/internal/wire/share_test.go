package wire

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var (
	someAsk     = Ask{State: "$r", From: 1, Others: 2, Digest: 3, Summary: []byte("s")}
	someTell    = Tell{Status: TellSynced, Digest: 4, Lacking: []byte("l")}
	someDigests = Digests{From: Instance{Name: "n", ID: 5}, Purpose: Reply, States: []Digest{{ID: 0x66, Sum: 7}}}
	someTallies = Digests{From: Instance{Name: "n", ID: 5}, Tallies: []Tally{{ID: 0x66, Counts: []Count{{Origin: 8, Number: 9}}}}}
	someBatch   = Batch{State: "f", Origin: 1, Span: 2, From: 3, To: 7, Changes: [][]byte{[]byte("ab"), {}}}
	somePart    = Part{State: "f", More: true, Bytes: []byte("p")}
	someTerms   = Terms{Kind: "k", Counts: []Count{{Origin: 1, Number: 2, Age: 3 * time.Millisecond}}}
)

func (a Ask) bytes() []byte     { return append(a.Head(), a.Summary...) }
func (t Tell) bytes() []byte    { return append(t.Head(), t.Lacking...) }
func (d Digests) bytes() []byte { return d.Append(nil) }
func (b Batch) bytes() []byte   { return slices.Concat(b.Encode()...) }
func (p Part) bytes() []byte    { return append(p.Head(), p.Bytes...) }
func (t Terms) bytes() []byte   { return t.Append(nil) }

func parseBatch(b []byte) (Batch, error) { return ParseBatch("f", b) }

func wantFormat[T interface{ bytes() []byte }](t *testing.T, value T, parse func([]byte) (T, error), want string) {
	t.Helper()
	if got := hex.EncodeToString(value.bytes()); got != want {
		t.Errorf("%T is %s, want %s", value, got, want)
	}
	if got, err := parse(value.bytes()); err != nil || !reflect.DeepEqual(got, value) {
		t.Errorf("read %+v, %v, want %+v", got, err, value)
	}
}

func TestFormatsOfSharedStates(t *testing.T) {
	wantFormat(t, someAsk, ParseAsk, "022472"+"0000000000000001"+"00000002"+"0000000000000003"+"73")
	wantFormat(t, someTell, ParseTell, "01"+"0000000000000004"+"6c")
	wantFormat(t, someDigests, ParseDigests, "016e"+"0000000000000005"+"01"+"0000000000000066"+"0000000000000007")
	wantFormat(t, someTallies, ParseDigests, "016e"+"0000000000000005"+"00"+"0000000000000001"+"0000000000000066"+"0000000000000008"+"0000000000000009")
	wantFormat(t, someBatch, parseBatch, "0000000000000001"+"0000000000000002"+"03"+"04"+"026162"+"00")
	wantFormat(t, somePart, ParsePart, "0166"+"01"+"70")
	wantFormat(t, someTerms, ParseTerms, "016b"+"0000000000000001"+"0000000000000002"+"00000003")
}

// reparse checks that any value that parse accepts survives a round trip.
func reparse[T interface{ bytes() []byte }](t *testing.T, b []byte, parse func([]byte) (T, error)) {
	var value T
	var err error
	fuzzing.Allocs(t, len(b), func() { value, err = parse(b) })
	if err != nil {
		return
	}
	if again, err := parse(value.bytes()); err != nil || !bytes.Equal(again.bytes(), value.bytes()) {
		t.Errorf("%+v: the round trip gave %+v, %v", value, again, err)
	}
}

func FuzzSharedStates(f *testing.F) {
	for _, b := range [][]byte{
		someAsk.bytes(), someTell.bytes(), someDigests.bytes(),
		someTallies.bytes(), someBatch.bytes(), somePart.bytes(), someTerms.bytes(),
	} {
		fuzzing.Add(f, b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		reparse(t, b, ParseAsk)
		reparse(t, b, ParseTell)
		reparse(t, b, ParseDigests)
		reparse(t, b, parseBatch)
		reparse(t, b, ParsePart)
		reparse(t, b, ParseTerms)
	})
}
