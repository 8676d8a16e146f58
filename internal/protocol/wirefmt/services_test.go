package wirefmt

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"
	"unsafe"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var goldenQueries = map[string]ServiceQuery{
	"query-first":  {Token: 1, Owner: 2, From: "a", FromInstance: 3},
	"query-stream": {Token: math.MaxUint64, Owner: 0xa0b0c0d0e0f01020, Since: 7, Stream: true, From: strings.Repeat("n", valid.MaxName), FromInstance: 1},
}

var goldenAnswers = map[string]ServiceAnswer{
	"answer-none": {Token: 1, Owner: 2, Revision: 3},
	"answer-whole": {Token: 0x0102030405060708, Owner: 0xa0b0c0d0e0f01020, Revision: 41, Total: 4, Services: []Service{
		{"prices-0001/pub", ":1"}, {"prices-0002/pub", ":65535"}, {"prices-0003/pub", "tcp://10.0.0.5:41234"}, {"resize/rep", "tls+tcp://[2001:db8::1]:443"}}},
	"answer-changes": {Token: math.MaxUint64, Owner: math.MaxUint64, Base: 41, Revision: math.MaxUint64, Total: 1000, Services: []Service{
		{"prices-0001/pub", ""}, {"prices-0002/pub", ":256"}}},
	"answer-nothing-new": {Token: 9, Owner: 9, Base: 9, Revision: 9, Total: 4096},
}

func TestGoldenServices(t *testing.T) {
	for name, q := range goldenQueries {
		b, err := q.Append([]byte("x"))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ParseServiceQuery(golden(t, name, b[1:])); err != nil || got != q {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, q)
		}
	}
	for name, a := range goldenAnswers {
		b, err := a.Append([]byte("x"))
		if err != nil {
			t.Fatal(err)
		}
		got, err := ParseServiceAnswer(golden(t, name, b[1:]))
		if err != nil || !reflect.DeepEqual(got, a) {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, a)
		}
		if token, ok := ServiceAnswerToken(b[1:]); !ok || token != a.Token {
			t.Errorf("%s: got token %d, %v; want %d, true", name, token, ok, a.Token)
		}
		size := 0
		for _, s := range a.Services {
			if s.Endpoint != "" {
				size += ServiceSize(s.Name, s.Endpoint)
			} else {
				size += len(s.Name) + minServiceEntry
			}
		}
		if size != len(b)-1-serviceAnswerHeader {
			t.Errorf("%s: ServiceSize adds up to %d bytes, want %d", name, size, len(b)-1-serviceAnswerHeader)
		}
	}
}

// The expected bytes follow the tables in format.go.
func TestServicesLayout(t *testing.T) {
	q := ServiceQuery{Token: 0x0102030405060708, Owner: 0x1112131415161718, Since: 0x21, Stream: true, From: "node1", FromInstance: 0x31}
	got, err := q.Append(nil)
	if want := fromHex(t, "01 01 0000", "0102030405060708", "1112131415161718", "0000000000000021", "0000000000000031",
		"05 6e6f646531"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%v\n got %x\nwant %x", err, got, want)
	}
	a := ServiceAnswer{Token: 0x0102030405060708, Owner: 0x1112131415161718, Base: 1, Revision: 0x21, Total: 0x0203,
		Services: []Service{{"a", ":258"}, {"b", ""}, {"c", "tcp://10.0.0.5:1"}}}
	got, err = a.Append(nil)
	if want := fromHex(t, "01 00 0000", "0102030405060708", "1112131415161718", "0000000000000001", "0000000000000021",
		"00000203", "00000003",
		"01 61 0102", "01 62 0000 00", "01 63 0000 10 7463703a2f2f31302e302e302e353a31"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%v\n got %x\nwant %x", err, got, want)
	}
}

func TestServicesAppendRefuses(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*ServiceAnswer)
		want   any
		text   string
	}{
		"token":                          {func(a *ServiceAnswer) { a.Token = 0 }, new(*scan.FormatError), "must not be 0"},
		"owner":                          {func(a *ServiceAnswer) { a.Owner = 0 }, new(*scan.FormatError), "owner"},
		"revision":                       {func(a *ServiceAnswer) { a.Revision = 0 }, new(*scan.FormatError), "revision"},
		"base after revision":            {func(a *ServiceAnswer) { a.Base = 9 }, new(*scan.FormatError), "5 upon 9"},
		"changes without a new revision": {func(a *ServiceAnswer) { a.Base = 5 }, new(*scan.FormatError), "2 changes within 5"},
		"total":                          {func(a *ServiceAnswer) { a.Total = 3 }, new(*scan.FormatError), "2 of 3 services"},
		"large total":                    {func(a *ServiceAnswer) { a.Base, a.Total = 1, MaxServices+1 }, new(*codec.LimitError), "is 4097 services, the limit is 4096 services"},
		"negative total":                 {func(a *ServiceAnswer) { a.Base, a.Total = 1, -1 }, new(*codec.LimitError), "total"},
		"name":                           {func(a *ServiceAnswer) { a.Services[0].Name = "a b" }, new(*codec.NameError), "service name"},
		"endpoint":                       {func(a *ServiceAnswer) { a.Services[0].Endpoint = ":0" }, new(*codec.NameError), "endpoint"},
		"no endpoint in a complete set":  {func(a *ServiceAnswer) { a.Services[0].Endpoint = "" }, new(*scan.FormatError), "no endpoint"},
		"order":                          {func(a *ServiceAnswer) { a.Services[0].Name = "c" }, new(*scan.FormatError), `not in order: "b" after "c"`},
		"twice":                          {func(a *ServiceAnswer) { a.Services[0].Name = "b" }, new(*scan.FormatError), "not in order"},
		"too many":                       {func(a *ServiceAnswer) { *a = manyServices(MaxServices+1, 5) }, new(*codec.LimitError), "4097 services"},
		"too many bytes":                 {func(a *ServiceAnswer) { *a = manyServices(MaxServices, valid.MaxService) }, new(*codec.LimitError), "the limit is 262144 bytes"},
		"many but allowed":               {func(a *ServiceAnswer) { *a = manyServices(MaxServices, 61) }, nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			a := ServiceAnswer{Token: 1, Owner: 1, Revision: 5, Total: 2, Services: []Service{{"a", ":1"}, {"b", ":2"}}}
			row.change(&a)
			b, err := a.Append([]byte("dst"))
			if row.want == nil {
				if got, parseErr := ParseServiceAnswer(b[3:]); err != nil || parseErr != nil || !reflect.DeepEqual(got, a) {
					t.Errorf("round trip failed: Append error %v, parse error %v", err, parseErr)
				}
				return
			}
			wantError(t, err, row.want, row.text)
			if string(b) != "dst" {
				t.Errorf("got dst %q, want it unchanged", b)
			}
		})
	}
	for _, q := range []ServiceQuery{{Owner: 1, From: "a", FromInstance: 1}, {Token: 1, From: "a", FromInstance: 1},
		{Token: 1, Owner: 1, From: "a b", FromInstance: 1}, {Token: 1, Owner: 1, From: "a"}} {
		if b, err := q.Append([]byte("dst")); !errors.As(err, new(*scan.FormatError)) || string(b) != "dst" {
			t.Errorf("%+v: got %q, %v; want dst unchanged and a FormatError", q, b, err)
		}
	}
}

// manyServices returns a complete answer with count services, whose names are length bytes long.
func manyServices(count, length int) ServiceAnswer {
	a := ServiceAnswer{Token: 1, Owner: 1, Revision: 1, Total: count}
	for i := range count {
		a.Services = append(a.Services, Service{fmt.Sprintf("%0*d", length, i), ":1"})
	}
	return a
}

func TestParseServicesRejectsInvalidInput(t *testing.T) {
	const head = "01 00 0000 0000000000000001 0000000000000002"
	whole := func(total, count, entries string) []byte {
		return fromHex(t, head, "0000000000000000 0000000000000005", total, count, entries)
	}
	changes := func(entries string) []byte {
		return fromHex(t, head, "0000000000000001 0000000000000005", "00000000 00000001", entries)
	}
	for name, row := range map[string]struct {
		b    []byte
		want any
		text string
	}{
		"nothing":           {nil, scan.ErrTruncated, "service answer"},
		"version 2":         {[]byte{2}, new(*VersionError), "version 2"},
		"head":              {[]byte{1, 0}, scan.ErrTruncated, "1 bytes left of 3"},
		"flags":             {append([]byte{1, 1}, make([]byte, 42)...), scan.ErrFlags, "flags"},
		"reserved":          {append([]byte{1, 0, 1}, make([]byte, 41)...), scan.ErrFlags, "reserved"},
		"zeros":             {append([]byte{1}, make([]byte, 43)...), new(*scan.FormatError), "must not be 0"},
		"2^32 entries":      {whole("ffffffff", "ffffffff", ""), new(*codec.LimitError), "4097 services"},
		"4096 entries":      {whole("00001000", "00001000", "01610001"), scan.ErrTruncated, "4096 entries in 4 bytes"},
		"total":             {whole("00000002", "00000001", "01610001"), new(*scan.FormatError), "1 of 2 services"},
		"missing":           {whole("00000001", "00000001", "01610000 00"), new(*scan.FormatError), "no endpoint"},
		"long name":         {whole("00000001", "00000001", "05616161"), scan.ErrTruncated, "services: truncated"},
		"no port":           {whole("00000001", "00000001", "02616100"), scan.ErrTruncated, "1 bytes left of 2"},
		"no URL":            {changes("02616100 00"), scan.ErrTruncated, "services: truncated"},
		"short URL":         {changes("01610000 0561"), scan.ErrTruncated, "services: truncated"},
		"name":              {changes("01200001"), new(*codec.NameError), "service name"},
		"empty name":        {changes("000001 00"), new(*codec.NameError), "is empty"},
		"port as a string":  {changes("01610000 033a3830"), scan.ErrType, "a port as a string"},
		"URL":               {changes("01610000 0a68747470733a2f2f4078"), new(*codec.NameError), "contains credentials"},
		"order":             {whole("00000002", "00000002", "01620001 01610001"), new(*scan.FormatError), `not in order: "a" after "b"`},
		"trailing":          {whole("00000001", "00000001", "01610001 00"), scan.ErrTrailing, "1 after the end"},
		"more than allowed": {append(whole("00000001", "00000001", "01610001"), make([]byte, MaxServiceSet)...), new(*codec.LimitError), "262148 bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			a, err := ParseServiceAnswer(row.b)
			wantError(t, err, row.want, row.text)
			if !reflect.DeepEqual(a, ServiceAnswer{}) {
				t.Errorf("got %+v with the error, want a zero ServiceAnswer", a)
			}
			wantTyped(t, err)
		})
	}
	for name, row := range map[string]struct {
		b    []byte
		want any
	}{
		"nothing":   {nil, scan.ErrTruncated},
		"version 2": {[]byte{2}, new(*VersionError)},
		"flags":     {append([]byte{1, 2}, make([]byte, 40)...), scan.ErrFlags},
		"reserved":  {append([]byte{1, 0, 0, 1}, make([]byte, 40)...), scan.ErrFlags},
		"trailing":  {append(readGolden(t, "testdata/query-first.hex"), 0), scan.ErrTrailing},
		"no name":   {readGolden(t, "testdata/query-first.hex")[:37], scan.ErrTruncated},
	} {
		_, err := ParseServiceQuery(row.b)
		if err == nil {
			t.Errorf("query %q was accepted", name)
			continue
		}
		wantError(t, err, row.want, "")
	}
	for _, prefix := range []string{"query-", "answer-"} {
		for _, b := range goldenFiles(t, prefix) {
			for n := range b {
				if _, err := ParseServiceAnswer(b[:n:n]); err == nil {
					t.Errorf("the first %d bytes of %x parsed as an answer", n, b)
				}
				if _, err := ParseServiceQuery(b[:n:n]); err == nil {
					t.Errorf("the first %d bytes of %x parsed as a query", n, b)
				}
			}
		}
	}
}

func FuzzParseServiceQuery(f *testing.F) {
	for _, b := range goldenFiles(f, "query-") {
		fuzzing.Add(f, b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseServiceQuery(b) })
		q, err := ParseServiceQuery(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		if again, err := q.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}

// answerMemory is the most memory that an answer's Service structs can use. It needs a separate allowance, because a
// service can be much larger in memory than on the wire.
const answerMemory = MaxServices * int(unsafe.Sizeof(Service{}))

func TestServiceAnswerMemory(t *testing.T) {
	a := ServiceAnswer{Token: 1, Owner: 2, Revision: 3, Total: MaxServices}
	for i := range MaxServices {
		a.Services = append(a.Services, Service{Name: fmt.Sprintf("%03x", i), Endpoint: ":1"})
	}
	b, err := a.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	fuzzing.AllocsWithin(t, answerMemory+2*len(b), func() { _, _ = ParseServiceAnswer(b) })
}

func FuzzParseServiceAnswer(f *testing.F) {
	for _, b := range goldenFiles(f, "answer-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
	}
	for _, url := range []string{
		"tcp://10.0.0.5:41234", "tls+tcp://[2001:db8::1]:1", "db.example.com:5432", "https://API.example.com.:8443/v1/@me?a=b%20c#d",
	} {
		a := ServiceAnswer{Token: 1, Owner: 1, Revision: 1, Total: 1, Services: []Service{{"api", url}}}
		b, err := a.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.AllocsWithin(t, answerMemory+2*len(b)+64<<10, func() { _, _ = ParseServiceAnswer(b) })
		a, err := ParseServiceAnswer(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		if again, err := a.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}
