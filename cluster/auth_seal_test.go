package cluster

import (
	"bytes"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const testKey = "0123456789abcdef"

func ring(t testing.TB, keys ...string) *Keyring {
	t.Helper()
	secrets := make([][]byte, len(keys))
	for i, key := range keys {
		secrets[i] = []byte(key)
	}
	k, err := NewKeyring(secrets...)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func TestPacketEncryption(t *testing.T) {
	const older, newer, other = "0123456789abcdef", "0123456789abcdef01234567", "0123456789abcdef0123456789abcdef"
	message := []byte("to all")
	both := ring(t, older, newer)
	for _, c := range []struct {
		name     string
		from, to *Keyring
		err      error
	}{
		{"one key", ring(t, older), ring(t, older), nil},
		{"the second key", ring(t, newer), both, nil},
		{"an older key", both, ring(t, older), nil},
		{"a key that is not used yet", both, ring(t, newer), mlnet.ErrForeignPacket},
		{"another key", ring(t, other), both, mlnet.ErrForeignPacket},
		{"no key here", both, nil, mlnet.ErrSealedPacket},
		{"no key there", nil, both, mlnet.ErrPlainPacket},
		{"no keys", nil, nil, nil},
	} {
		b := message
		if c.from != nil {
			if b = c.from.all().Encrypt(message); len(b) != len(message)+mlnet.EncryptionOverhead || bytes.Contains(b, message) {
				t.Errorf("%s: encrypting %d bytes gave %d, want ciphertext that is EncryptionOverhead longer", c.name, len(message), len(b))
			}
		}
		got, err := c.to.all().Decrypt(b)
		if err != c.err || err == nil && !bytes.Equal(got, message) {
			t.Errorf("%s: got %q, %v; want error %v", c.name, got, err, c.err)
		}
	}
	if err := both.Use(KeyID([]byte(newer)), time.Now()); err != nil {
		t.Fatal(err)
	}
	if _, err := ring(t, newer).all().Decrypt(both.all().Encrypt(message)); err != nil {
		t.Errorf("the packet after Use is not encrypted with the new key: %v", err)
	}
	twice := ring(t, newer, older, older)
	if err := twice.Remove(KeyID([]byte(older))); err != nil {
		t.Fatal(err)
	}
	if _, err := twice.all().Decrypt(ring(t, older).all().Encrypt(message)); err != mlnet.ErrForeignPacket {
		t.Errorf("decrypting with a removed key: got %v, want ErrForeignPacket", err)
	}
	sealed := both.all().Encrypt(message)
	for i := range sealed {
		sealed[i] ^= 1
		if _, err := both.all().Decrypt(sealed); err == nil {
			t.Errorf("a change to byte %d went undetected", i)
		}
		sealed[i] ^= 1
	}
}

// FuzzPacket decrypts arbitrary packets from senders with and without the key.
func FuzzPacket(f *testing.F) {
	keys := ring(f, testKey, testKey+testKey)
	fuzzing.Add(f, []byte{wire.KindEncrypted}, false)
	fuzzing.Add(f, keys.all().Encrypt([]byte{wire.KindCompound, 1, 0, 9, 1}), false)
	fuzzing.Add(f, []byte{wire.KindLabel, 3, 'a', wire.KindCompound, 255, 0}, true)
	fuzzing.Add(f, []byte{wire.KindChecksum, 1, 2, 3, 4}, true)
	f.Fuzz(func(t *testing.T, b []byte, member bool) {
		if len(b) == 0 || len(b) > 64<<10-mlnet.EncryptionOverhead {
			return
		}
		if member {
			b = keys.all().Encrypt(b)
		}
		before := bytes.Clone(b)
		plain, err := keys.all().Decrypt(b)
		if !bytes.Equal(b, before) || (err == nil) && len(plain) != len(b)-mlnet.EncryptionOverhead || member && err != nil {
			t.Errorf("Decrypt returned %v, %v; want unmodified input, the right length, and no error for a member's packet", plain, err)
		}
		fuzzing.Allocs(t, len(b), func() {
			if plain, err := keys.all().Decrypt(b); err == nil {
				_ = wire.CheckPacket(plain)
			}
		})
	})
}

func BenchmarkSeal(b *testing.B) {
	keys, message := ring(b, testKey), make([]byte, 1200)
	b.SetBytes(int64(len(message)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := keys.all().Decrypt(keys.all().Encrypt(message)); err != nil {
			b.Fatal(err)
		}
	}
}

func TestKeyChangeDoesNotBlockEncryption(t *testing.T) {
	k := ring(t, testKey)
	must(t, k.change(func(*keyState) error { // stands in for a slow disk write
		done := make(chan error, 1)
		go func() { _, err := k.all().Decrypt(k.all().Encrypt([]byte("x"))); k.Since(); done <- err }()
		return testwait.Receive(t, "a packet", done)
	}))
}
