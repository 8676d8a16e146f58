package mlnet

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const testKey = "0123456789abcdef"

func keyed(t testing.TB, secrets ...string) Security {
	var ring Ring
	for _, secret := range secrets {
		key, err := NewKey([]byte(secret))
		must(t, err)
		ring = append(ring, key)
	}
	return Security{Keys: func() Ring { return ring }}
}

func certified(t testing.TB) Security {
	a, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
	must(t, err)
	dir, s := filepath.Join(t.TempDir(), "a"), keyed(t, testKey)
	_, err = a.Issue(dir, "a", pki.Leaf{})
	must(t, err)
	s.Identity, err = identity.Load(dir)
	must(t, err)
	return s
}

func TestHandshakeNeedsOneSharedKey(t *testing.T) {
	t.Parallel()
	const one, two, three = "1111111111111111", "2222222222222222", "3333333333333333"
	for _, c := range []struct {
		client, server []string
		good           bool
	}{
		{[]string{one}, []string{one}, true},
		{[]string{one}, []string{two, one}, true},
		{[]string{two, one}, []string{one}, true},
		{[]string{two, one}, []string{one, two}, true},
		{[]string{one, two}, []string{three, two}, true},
		{[]string{one, two}, []string{three}, false},
	} {
		a, b := net.Pipe()
		done := make(chan error, 1)
		ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
		go func() {
			_, err := keyed(t, c.server...).Server(ctx, b)
			done <- err
		}()
		_, err := keyed(t, c.client...).Client(ctx, a)
		if (err == nil) != c.good || (<-done == nil) != c.good {
			t.Errorf("client keys %q, server keys %q: got %v, want success %t", c.client, c.server, err, c.good)
		}
		cancel()
		_, _ = a.Close(), b.Close()
	}
}

// A scriptedConn reads from a fixed input and records what is written to it.
type scriptedConn struct {
	net.Conn
	input  *bytes.Reader
	output bytes.Buffer
}

func (s *scriptedConn) Read(b []byte) (int, error) { return s.input.Read(b) }

func (s *scriptedConn) Write(b []byte) (int, error) { return s.output.Write(b) }

func (s *scriptedConn) Close() error { return nil }

func (s *scriptedConn) SetDeadline(time.Time) error { return nil }

func (s *scriptedConn) SetReadDeadline(time.Time) error { return nil }

func (s *scriptedConn) SetWriteDeadline(time.Time) error { return nil }

// FuzzAccepted checks that no replayed bytes pass the handshake of a node with keys or a certificate.
func FuzzAccepted(f *testing.F) {
	nodes := []Security{keyed(f), keyed(f, testKey, testKey+testKey), certified(f)}
	for i := range nodes {
		for _, dialer := range nodes[1:] {
			hello := &scriptedConn{input: bytes.NewReader(nil)}
			_, _ = dialer.Client(f.Context(), hello) // fails after writing the hello
			fuzzing.Add(f, hello.output.Bytes(), byte(i))
			fuzzing.Add(f, slices.Concat(hello.output.Bytes(), []byte{20, 3, 3, 0, 1, 1, 23, 3, 3, 0x40, 0}), byte(i))
		}
		fuzzing.Add(f, []byte{wire.KindPushPull, 0x81, 0xa5, 'N', 'o', 'd', 'e', 's', 0xcd, 1, 0}, byte(i))
		fuzzing.Add(f, []byte{wire.KindTLS, 3, 1, 0xff, 0xff, 1}, byte(i))
		fuzzing.Add(f, []byte{}, byte(i))
	}
	f.Fuzz(func(t *testing.T, b []byte, node byte) {
		s := nodes[int(node)%len(nodes)]
		open := s.Keys() == nil && len(b) > 0 && b[0] != wire.KindTLS
		// Package tls needs over 64 KiB for keys and buffers, and a string for every two bytes of an ALPN list. It
		// reads at most handshakeBytes.
		fuzzing.AllocsWithin(t, 128*min(len(b), handshakeBytes)+192<<10, func() {
			if _, err := s.Server(context.Background(), &scriptedConn{input: bytes.NewReader(b)}); (err == nil) != open {
				t.Errorf("node %d: got %v, want success %t", node, err, open)
			}
		})
	})
}

// FuzzCertificateStream feeds the same bytes to both ends of a fetch.
func FuzzCertificateStream(f *testing.F) {
	id := certified(f).Identity
	der := id.Certificate().Raw
	sum := sha256.Sum256(der)
	fuzzing.Add(f, append(binary.BigEndian.AppendUint16(nil, uint16(len(der))), der...))
	fuzzing.Add(f, append([]byte{0, 1}, sum[:]...))
	fuzzing.Add(f, []byte{0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		_ = readCertificates(bytes.NewReader(b), id, 2)
		conn := &scriptedConn{input: bytes.NewReader(b)}
		if serveCertificates(conn, id) == nil {
			must(t, readCertificates(&conn.output, id, int(binary.BigEndian.Uint16(b))))
		}
	})
}
