package pki

import (
	"bytes"
	"crypto/x509"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzParseRevoked checks that a list revokes only nodes that appear in it, and that appending a line from RevokedLine
// keeps the list valid.
func FuzzParseRevoked(f *testing.F) {
	fuzzing.Add(f, []byte("node:node7\n# lost\nserial:004F2A # stolen"), "node7")
	fuzzing.Add(f, []byte("serial:0\r\nnode:\n"), "4f2a")
	f.Fuzz(func(t *testing.T, b []byte, who string) {
		// Parsing allocates up to 13 times the size of a line, including the growth of the map. That is acceptable,
		// because a file has at most MaxFile bytes.
		fuzzing.AllocsWithin(t, 64<<10+16*len(b), func() { _, _ = ParseRevoked(b) })
		r, err := ParseRevoked(b)
		if err != nil {
			return
		}
		if r.Nodes[who] && !bytes.Contains(b, []byte("node:"+who)) {
			t.Errorf("the list %q revokes %q, which it does not contain", b, who)
		}
		line, err := RevokedLine(who)
		if err != nil {
			return
		}
		again, err := ParseRevoked(append(append(bytes.Clone(b), '\n'), line...))
		if err != nil || len(again.Nodes)+len(again.Serials) < len(r.Nodes)+len(r.Serials) {
			t.Errorf("list %q with %q appended: got %v, %v; want no error and no fewer entries", b, line, again, err)
		}
	})
}

func FuzzPublishedList(f *testing.F) {
	a, err := NewAuthority("shop", AuthorityConfig{})
	if err != nil {
		f.Fatal(err)
	}
	genuine := Blocks(noError(a.SignRevoked([]byte("node:b\nserial:4f"))), pemPublished)[0]
	fuzzing.Add(f, genuine)
	f.Fuzz(func(t *testing.T, raw []byte) {
		var err error
		fuzzing.Allocs(t, len(raw), func() { _, _, err = openList(raw, "shop", []*x509.Certificate{a.cert}) })
		if (err == nil) != bytes.Equal(raw, genuine) {
			t.Errorf("openList(%x) returned %v, want success only for the genuine list", raw, err)
		}
	})
}
