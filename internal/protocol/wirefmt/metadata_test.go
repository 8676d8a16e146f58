package wirefmt

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// The expected bytes follow the description in format.go.
func TestMetadataLayout(t *testing.T) {
	m := Metadata{Name: "node1", Instance: 0x1122334455667788, Epoch: 300, Observer: true,
		Tags:     map[string]string{"z": "1", "a": ""},
		Services: map[string]string{"rep": ":41234", "low": ":7", "url": "tcp://10.0.0.5:1"}}
	want := fromHex(t,
		"97",           // array of 7
		"01",           // version
		"02",           // flags: observer
		"a56e6f646531", // "node1"
		"cf1122334455667788",
		"cd012c",             // epoch 300
		"82 a161a0 a17aa131", // tags a, z
		"83",                 // services low, rep, url
		"a36c6f77 07",
		"a3726570 cda112",
		"a375726c b07463703a2f2f31302e302e302e353a31",
	)
	got, err := m.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("\n got %x\nwant %x", got, want)
	}
}

// A general msgpack decoder can read the metadata.
func TestMetadataIsMsgpack(t *testing.T) {
	var got any
	if err := (codec.Msgpack{}).Unmarshal(readGolden(t, "testdata/metadata-node1.hex"), &got); err != nil {
		t.Fatal(err)
	}
	want := []any{int64(1), int64(0), "node1", uint64(0xa0b0c0d0e0f01020), int64(1_760_000_000_000_000_000),
		map[string]any{}, map[string]any{"unicast-rep": uint64(41234), "unicast-pull": uint64(41235)}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("\n got %#v\nwant %#v", got, want)
	}
}

// A typical node's metadata must stay under 100 bytes, because large metadata slows down joins.
func TestMetadataIsSmall(t *testing.T) {
	m := goldenMetadata["metadata-node1"]
	b, err := m.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(b) >= 100 {
		t.Errorf("got %d bytes, want fewer than 100", len(b))
	}
}

func TestMetadataIsDeterministic(t *testing.T) {
	build := func(up bool) []byte {
		m := Metadata{Name: "n", Instance: 1, Tags: map[string]string{}, Services: map[string]string{}}
		for i := range 20 {
			if !up {
				i = 19 - i
			}
			m.Tags[fmt.Sprint("t", i)] = "v"
			m.Services[fmt.Sprint("s", i)] = fmt.Sprint(":", 1000+i)
		}
		b, err := m.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	first := build(true)
	for range 20 {
		if !bytes.Equal(first, build(false)) {
			t.Fatal("equal values have different encodings")
		}
	}
}

func TestMetadataAppendRefuses(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*Metadata)
		want   any
		text   string
	}{
		"no name":       {func(m *Metadata) { m.Name = "" }, new(*codec.NameError), "node name"},
		"name":          {func(m *Metadata) { m.Name = "a/b" }, new(*codec.NameError), `contains '/' at byte 1`},
		"instance":      {func(m *Metadata) { m.Instance = 0 }, new(*scan.FormatError), "instance"},
		"tag key":       {func(m *Metadata) { m.Tags = map[string]string{"": "v"} }, new(*codec.NameError), "tag key"},
		"tag value":     {func(m *Metadata) { m.Tags = map[string]string{"k": "a\nb"} }, new(*codec.NameError), "tag value"},
		"service":       {func(m *Metadata) { m.Services = map[string]string{"a b": ":1"} }, new(*codec.NameError), "service name"},
		"endpoint":      {func(m *Metadata) { m.Services = map[string]string{"a": "tcp://host:1"} }, new(*codec.NameError), "endpoint"},
		"does not fit":  {func(m *Metadata) { fill(m, 1000) }, new(*codec.LimitError), "the limit is 512 bytes"},
		"one too many":  {func(m *Metadata) { fill(m, 513) }, new(*codec.LimitError), "metadata is 513 bytes, the limit is 512 bytes"},
		"port 0":        {func(m *Metadata) { m.Services = map[string]string{"a": ":0"} }, new(*codec.NameError), "endpoint"},
		"reserved tag":  {func(m *Metadata) { m.Tags = map[string]string{revisionTag: "x"} }, new(*codec.NameError), "is reserved"},
		"leading zeros": {func(m *Metadata) { m.Services = map[string]string{"a": ":080"} }, new(*codec.NameError), "endpoint"},
	} {
		t.Run(name, func(t *testing.T) {
			m := Metadata{Name: "node1", Instance: 1}
			row.change(&m)
			b, err := m.Append([]byte("dst"))
			wantError(t, err, row.want, row.text)
			if string(b) != "dst" {
				t.Errorf("got dst %q, want it unchanged", b)
			}
		})
	}
	m := Metadata{Name: "node1", Instance: 1}
	fill(&m, MaxMetadata)
	b, err := m.Append([]byte("dst"))
	if err != nil || len(b) != 3+MaxMetadata || !bytes.HasPrefix(b, []byte("dst")) {
		t.Fatalf("metadata of exactly 512 bytes: got %d bytes, %v; want 515 with the prefix", len(b), err)
	}
	if got, err := ParseMetadata(b[3:]); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("metadata of exactly 512 bytes: got %+v, %v; want %+v", got, err, m)
	}
}

// fill adds tags to m so that it encodes to size bytes. m must be Metadata{Name: "node1", Instance: 1}.
func fill(m *Metadata, size int) {
	m.Tags = map[string]string{}
	size -= 1 + 1 + 1 + 6 + 1 + 1 + 1 + 1 // the size without tags
	for i := 0; size > 0; i++ {
		n := min(size-5, 100) // three bytes for the key and two for the header of a value of at least 32 bytes
		if left := size - 5 - n; left > 0 && left < 40 {
			n -= 40
		}
		m.Tags[string(rune('a'+i/10))+string(rune('0'+i%10))] = strings.Repeat("v", n)
		size -= 5 + n
	}
}

func TestParseMetadataRefuses(t *testing.T) {
	const (
		head = "97 01 00 a16e 01 00" // name n, instance 1, epoch 0
		none = "80"                  // an empty map
	)
	str := func(s string) string { return fmt.Sprintf("d9%02x%x", len(s), s) }
	service := func(value string) []byte { return fromHex(t, head, none, "81 a161", value) }
	for name, row := range map[string]struct {
		b    []byte
		want any
		text string
	}{
		"nothing":              {nil, scan.ErrTruncated, "malformed metadata: array: truncated"},
		"foreign":              {[]byte("hello"), scan.ErrType, "instead of an array"},
		"oversized":            {make([]byte, 513), new(*codec.LimitError), "metadata is 513 bytes, the limit is 512 bytes"},
		"empty array":          {fromHex(t, "90"), scan.ErrTruncated, "empty"},
		"empty array, more":    {fromHex(t, "90 01"), scan.ErrTruncated, "empty"},
		"version 0":            {fromHex(t, "97 00"), new(*VersionError), "metadata has format version 0"},
		"version 2":            {fromHex(t, "98 02"), new(*VersionError), "metadata has format version 2"},
		"version is text":      {fromHex(t, "97 a131"), scan.ErrType, "version"},
		"six elements":         {fromHex(t, "96 01 00 a16e 01 00 80"), new(*scan.FormatError), "6 elements instead of 7"},
		"eight elements":       {fromHex(t, "98 01 00 a16e 01 00 80 80 80"), new(*scan.FormatError), "8 elements instead of 7"},
		"huge array":           {fromHex(t, "dd ffffffff 01"), new(*scan.FormatError), "4294967295 elements"},
		"flags":                {fromHex(t, "97 01 08 a16e 01 00 80 80"), scan.ErrFlags, "unknown flags 0x8"},
		"flags are a bool":     {fromHex(t, "97 01 c3 a16e 01 00 80 80"), scan.ErrType, "flags"},
		"name":                 {fromHex(t, "97 01 00 a120 01 00 80 80"), new(*codec.NameError), "name: node name"},
		"name is bin":          {fromHex(t, "97 01 00 c4016e 01 00 80 80"), scan.ErrType, "instead of a string"},
		"name is nil":          {fromHex(t, "97 01 00 c0 01 00 80 80"), scan.ErrType, "name"},
		"name of 4 GiB":        {fromHex(t, "97 01 00 db ffffffff 6e"), scan.ErrTruncated, "1 bytes left of 4294967295"},
		"long name":            {fromHex(t, "97 01 00 d940", strings.Repeat("61", 64), "01 00 80 80"), new(*codec.LimitError), "64 bytes"},
		"instance 0":           {fromHex(t, "97 01 00 a16e 00 00 80 80"), new(*scan.FormatError), "instance: must not be 0"},
		"negative instance":    {fromHex(t, "97 01 00 a16e ff 00 80 80"), scan.ErrType, "instance"},
		"negative epoch":       {fromHex(t, "97 01 00 a16e 01 d1ffff 80 80"), scan.ErrType, "negative"},
		"epoch is a float":     {fromHex(t, "97 01 00 a16e 01 ca00000000 80 80"), scan.ErrType, "epoch"},
		"tags are an array":    {fromHex(t, head, "90", none), scan.ErrType, "tags: wrong type: an array instead of a map"},
		"tags are nil":         {fromHex(t, head, "c0", none), scan.ErrType, "tags"},
		"2^32 tags":            {fromHex(t, head, "df ffffffff", "a161a0"), scan.ErrTruncated, "4294967295 entries in 3 bytes"},
		"tag twice":            {fromHex(t, head, "82 a161a0 a161a162", none), scan.ErrDuplicate, `duplicate key "a"`},
		"tag key empty":        {fromHex(t, head, "81 a0a0", none), new(*codec.NameError), "tag key"},
		"tag key control":      {fromHex(t, head, "81 a10aa0", none), new(*codec.NameError), "tag key"},
		"tag key a number":     {fromHex(t, head, "81 01a0", none), scan.ErrType, "instead of a string"},
		"tag value control":    {fromHex(t, head, "81 a161a11b", none), new(*codec.NameError), "contains U+001B"},
		"tag value bidi":       {fromHex(t, head, "81 a161a3e280ae", none), new(*codec.NameError), "contains U+202E"},
		"tag value not UTF8":   {fromHex(t, head, "81 a161a1ff", none), new(*codec.NameError), "not UTF-8"},
		"tag value long":       {fromHex(t, head, "81 a161 d981", strings.Repeat("61", 129), none), new(*codec.LimitError), "129 bytes"},
		"tag value missing":    {fromHex(t, head, "81 a161"), scan.ErrTruncated, "tags"},
		"service twice":        {fromHex(t, head, none, "82 a16101 a16102"), scan.ErrDuplicate, "services"},
		"service name":         {fromHex(t, head, none, "81 a120 01"), new(*codec.NameError), "service name"},
		"port 0":               {service("00"), new(*scan.FormatError), "services: a: port 0 is not within 1 to 65535"},
		"port 65536":           {service("ce00010000"), new(*scan.FormatError), "port 65536"},
		"port negative":        {service("ff"), scan.ErrType, "services"},
		"port as a string":     {service(str(":80")), scan.ErrType, "a port as a string"},
		"URL empty":            {service("a0"), new(*codec.NameError), "endpoint"},
		"URL scheme":           {service(str("file:///etc/passwd")), new(*codec.NameError), "has no host"},
		"URL not of SP":        {service(str("http://10.0.0.5")), new(*codec.NameError), "cannot be sent in metadata"},
		"URL host":             {service(str("tcp://example.com:80")), new(*codec.NameError), "literal address"},
		"URL unspecified":      {service(str("tcp://0.0.0.0:80")), new(*codec.NameError), "unspecified"},
		"URL long":             {service(str("tcp://" + strings.Repeat("1", 123))), new(*codec.LimitError), "129 bytes"},
		"revision 0":           {fromHex(t, head, "81", str(revisionTag), str("0000000000000000"), none), new(*scan.FormatError), "revision"},
		"revision short":       {fromHex(t, head, "81", str(revisionTag), str("1"), none), new(*scan.FormatError), "revision"},
		"revision in capitals": {fromHex(t, head, "81", str(revisionTag), str("000000000000000A"), none), new(*scan.FormatError), "revision"},
		"revision is text":     {fromHex(t, head, "81", str(revisionTag), str(strings.Repeat("x", 128)), none), new(*scan.FormatError), "revision"},
		"trailing":             {fromHex(t, head, none, none, "c0"), scan.ErrTrailing, "malformed metadata: trailing bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			m, err := ParseMetadata(row.b)
			wantError(t, err, row.want, row.text)
			if !reflect.DeepEqual(m, Metadata{}) {
				t.Errorf("got %+v with the error, want zero Metadata", m)
			}
		})
	}
	if _, err := ParseMetadata(fromHex(t, head, none, none)); err != nil {
		t.Errorf("the valid input on which the cases are based was rejected: %v", err)
	}
}

func TestParseMetadataRejectsEveryTruncation(t *testing.T) {
	for _, b := range goldenFiles(t, "metadata-") {
		for n := range b {
			if _, err := ParseMetadata(b[:n:n]); err == nil {
				t.Errorf("the first %d bytes of %x parsed without an error", n, b)
			}
		}
	}
}

// ParseMetadata accepts longer msgpack forms and unsorted keys, which other encoders may write.
func TestParseMetadataAcceptsNonCanonicalForms(t *testing.T) {
	b := fromHex(t,
		"dd00000007",                // array 32
		"cc01", "d000", "da0001 6e", // uint 8, int 8, str 16
		"d3 0000000000000001",                 // int 64
		"ce 00000000",                         // uint 32
		"de0002 db00000001 62 a0 a161 d90178", // map 16 with str 32, unsorted
		"df00000001 a173 d2 0000ffff",         // map 32 with int 32
	)
	got, err := ParseMetadata(b)
	if err != nil {
		t.Fatal(err)
	}
	want := Metadata{Name: "n", Instance: 1, Tags: map[string]string{"a": "x", "b": ""}, Services: map[string]string{"s": ":65535"}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestParseMetadataDoesNotAlias(t *testing.T) {
	b := readGolden(t, "testdata/metadata-full.hex")
	m, err := ParseMetadata(b)
	if err != nil {
		t.Fatal(err)
	}
	clear(b)
	if !reflect.DeepEqual(m, goldenMetadata["metadata-full"]) {
		t.Errorf("clearing the input changed the metadata to %+v", m)
	}
}

// Parsing input that claims 2^32 entries must allocate at most 2 KiB.
func TestParseMetadataBoundsAllocation(t *testing.T) {
	for _, hex := range []string{
		"97 01 00 a16e 01 00 dfffffffff",
		"97 01 00 a16e 01 00 80 dfffffffff",
		"97 01 00 dbffffffff",
		"ddffffffff 01",
	} {
		b := fromHex(t, hex)
		t.Run(hex, func(t *testing.T) { fuzzing.AllocsWithin(t, 2<<10, func() { _, _ = ParseMetadata(b) }) })
	}
}

func TestMetadataErrorsAreTyped(t *testing.T) {
	_, err := ParseMetadata([]byte{0x97, 1, 0, 0xa1, ' '})
	var format *scan.FormatError
	if !errors.As(err, &format) || format.What != "metadata" || format.Field != "name" {
		t.Errorf("got %#v, want a FormatError for the name field of metadata", err)
	}
}
