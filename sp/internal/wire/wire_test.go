package wire

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestHandshakeBytes(t *testing.T) {
	var out bytes.Buffer
	in := bytes.NewReader([]byte("\x00SP\x00\x00\x31\x00\x00rest"))
	if err := errors.Join(WriteHeader(&out, Req), ReadHeader(in, Req)); err != nil {
		t.Fatal(err)
	}
	if out.String() != "\x00SP\x00\x00\x30\x00\x00" {
		t.Errorf("sent % x, want the REQ header", out.Bytes())
	}
	if rest, _ := io.ReadAll(in); string(rest) != "rest" {
		t.Errorf("%q is left after the header, want \"rest\"", rest)
	}
}

func TestHandshakeRefuses(t *testing.T) {
	for name, c := range map[string]struct {
		in   string
		want error
	}{
		"another protocol": {"\x00SP\x00\x00\x50\x00\x00", ErrHandshake},
		"itself":           {"\x00SP\x00\x00\x30\x00\x00", ErrHandshake},
		"another version":  {"\x00SP\x01\x00\x31\x00\x00", ErrHandshake},
		"reserved bytes":   {"\x00SP\x00\x00\x31\x00\x01", ErrHandshake},
		"first byte":       {"\x01SP\x00\x00\x31\x00\x00", ErrHandshake},
		"HTTP":             {"GET / HTTP/1.1\r\n", ErrHandshake},
		"TLS":              {"\x16\x03\x01\x02\x00\x01\x00\x01", errSpeaksTLS},
		"a TLS alert":      {"\x15\x03\x03\x00\x02\x02\x46", errSpeaksTLS},
		"hung up":          {"", ErrPeerClosed},
		"truncated":        {"\x00SP\x00", ErrTruncated},
	} {
		if err := ReadHeader(strings.NewReader(c.in), Req); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func FuzzHandshake(f *testing.F) {
	fuzzing.Add(f, []byte("\x00SP\x00\x00\x31\x00\x00"))
	fuzzing.Add(f, []byte("\x00SP\x00\x00\x50\x00\x00"))
	fuzzing.Add(f, []byte("GET / HTTP/1.1\r\n\r\n"))
	fuzzing.Add(f, []byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _ = ReadHeader(bytes.NewReader(b), Req) })
		err := ReadHeader(bytes.NewReader(b), Req)
		want := bytes.HasPrefix(b, []byte("\x00SP\x00\x00\x31\x00\x00"))
		if (err == nil) != want {
			t.Fatalf("% x: got error %v, want success = %v", b, err, want)
		}
	})
}

// SplitHops either round-trips a frame or returns ErrMalformed.
func FuzzSplitHops(f *testing.F) {
	for _, s := range []string{"", "\x00", "\x00\x00\x00", "\x00\x00\x00\x00", "\x00\x00\x00\x01body", "\x00\x00\x00\xff", "\x00\x00\x01\x00", "\xff\xff\xff\xff"} {
		fuzzing.Add(f, []byte(s))
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		fuzzing.Allocs(t, len(frame), func() { _, _, _ = SplitHops(frame) })
		hops, body, err := SplitHops(frame)
		if err != nil {
			if !errors.Is(err, ErrMalformed) || body != nil {
				t.Errorf("%x: got %v, want ErrMalformed and a nil body", frame, err)
			}
			return
		}
		if again := append([]byte{0, 0, 0, byte(hops)}, body...); !bytes.Equal(again, frame) || body == nil {
			t.Errorf("%x: got %d hops and body %x, which do not round-trip", frame, hops, body)
		}
	})
}

func FuzzSplitRequest(f *testing.F) {
	fuzzing.Add(f, []byte("\x80\x00\x00\x01body"))
	fuzzing.Add(f, []byte("\x00\x00\x00\x07\x80\x00\x00\x01body"))
	fuzzing.Add(f, []byte(strings.Repeat("\x00\x00\x00\x01", 9)))
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _, _ = SplitRequest(b) })
		header, body, err := SplitRequest(b)
		if err != nil || header == nil {
			return
		}
		if !bytes.Equal(append(bytes.Clone(header), body...), b) || len(header)%4 != 0 || len(header) > MaxHops*4 || header[len(header)-4] < 0x80 {
			t.Fatalf("% x: invalid split into header % x and body % x", b, header, body)
		}
	})
}

func TestSplitRequestHops(t *testing.T) {
	for words := 1; words <= MaxHops+1; words++ {
		b := []byte(strings.Repeat("\x00\x00\x00\x01", words-1) + "\x80\x00\x00\x02body")
		header, body, err := SplitRequest(b)
		if err != nil {
			t.Fatal(err)
		}
		if ok := len(header) == 4*words && string(body) == "body"; ok != (words <= MaxHops) {
			t.Errorf("%d words: got header % x, body %q, want a split only up to MaxHops", words, header, body)
		}
	}
	for _, short := range []string{"", "\x80\x00\x00", "\x00\x00\x00\x01", "\x00\x00\x00\x01\x80"} {
		if _, _, err := SplitRequest([]byte(short)); !errors.Is(err, ErrMalformed) {
			t.Errorf("% x: got %v, want ErrMalformed", short, err)
		}
	}
}
