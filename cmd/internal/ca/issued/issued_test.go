package issued

import (
	"crypto/x509"
	"strings"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func certificate(t testing.TB) *x509.Certificate {
	t.Helper()
	authority, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := authority.Issue(t.TempDir(), "node1", pki.Leaf{})
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

func TestOnlyAnUnbrokenRecordIsComplete(t *testing.T) {
	one, begun := encode(certificate(t)), markStart+"\n"
	for name, c := range map[string]struct {
		text     string
		complete bool
	}{
		"whole":          {begun + one, true},
		"from an editor": {"\ufeff" + strings.ReplaceAll(begun+one, "\n", "\r\n"), true},
		"begun later":    {one, false},
		"with a gap":     {begun + markGap + "\n" + one, false},
		"torn":           {begun + one[:100] + "\n" + one, false},
		"without a head": {begun + one[100:] + one, false},
	} {
		if r := parse([]byte(c.text)); r.Complete != c.complete || len(r.Of("node1")) != 1 {
			t.Errorf("%s: got %+v, want one certificate and Complete=%v", name, r, c.complete)
		}
	}
}

func TestConcurrentCommandsLoseNothing(t *testing.T) {
	dir, cert := t.TempDir(), certificate(t)
	if err := Begin(dir); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if err := Add(dir, cert); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if r, err := Read(dir); err != nil || !r.Complete || len(r.Of("node1")) != 8 {
		t.Errorf("got %+v, %v; want a complete record of 8 certificates", r, err)
	}
}

func FuzzRecord(f *testing.F) {
	fuzzing.Add(f, []byte(markStart+"\n"+encode(certificate(f))))
	f.Fuzz(func(t *testing.T, text []byte) {
		fuzzing.LibraryAllocs(t, len(text), func() { parse(text) })
	})
}
