package identity

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzShortSeal checks that Open accepts a short seal once the signer's certificate is known, and rejects every
// modified copy of the seal.
func FuzzShortSeal(f *testing.F) {
	signer, stranger, _ := fuzzIdentities(f)
	reader, err := Load(signer.Dir())
	if err != nil {
		f.Fatal(err)
	}
	short, err1 := friend.Of(signer).ShortSeal("test")
	full, err2 := signer.Seal("test")
	foreign, err3 := friend.Of(stranger).ShortSeal("test")
	if err := errors.Join(err1, err2, err3); err != nil {
		f.Fatal(err)
	}
	if _, err := reader.Open(short, "test"); !errors.As(err, new(*pki.UnknownCertificateError)) {
		f.Fatalf("Open before the certificate is known: got %v, want an UnknownCertificateError", err)
	}
	if err := friend.Of(reader).Remember(signer.Certificate().Raw); err != nil {
		f.Fatal(err)
	}
	if friend.Of(reader).Remember(stranger.Certificate().Raw) == nil {
		f.Fatal("Remember accepted a certificate from another CA")
	}
	fuzzing.Add(f, short[1:])
	fuzzing.Add(f, foreign[1:])
	fuzzing.Add(f, short[1:shortHead-1])
	// This seed combines the short seal's header with the full seal's signature.
	fuzzing.Add(f, slices.Concat(short[1:shortHead], full[len(full)-(len(short)-shortHead):]))
	f.Fuzz(func(t *testing.T, b []byte) {
		seal := append([]byte{shortVersion}, b...)
		if _, err := reader.Open(seal, "test"); (err == nil) != bytes.Equal(seal, short) {
			t.Errorf("Open(%x) returned %v, want success only for the genuine seal", seal, err)
		}
	})
}

func TestMaxShortSealMatchesTheFormat(t *testing.T) {
	if want := shortHead + maxECDSA; pki.MaxShortSeal != want {
		t.Errorf("got MaxShortSeal %d, want %d", pki.MaxShortSeal, want)
	}
}
