// Package conntest provides the raw-protocol helpers that the tests of sp and its internal packages share.
package conntest

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"math/big"
	"net"
	"strings"
	"testing"
	"time"
)

func Frame(body []byte) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(len(body))), body...)
}

// Pattern returns n bytes of test data in which a shifted offset is detectable.
func Pattern(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i ^ i>>8 ^ i>>16)
	}
	return b
}

// Fill writes to conn until the kernel's buffers are completely full.
func Fill(t *testing.T, conn net.Conn) {
	t.Helper()
	for _, size := range []int{64 << 10, 1} {
		b := make([]byte, size)
		for err := error(nil); err == nil; {
			_ = conn.SetWriteDeadline(time.Now().Add(300 * time.Millisecond))
			_, err = conn.Write(b)
		}
	}
	_ = conn.SetWriteDeadline(time.Time{})
}

func SelfSigned(t testing.TB) *tls.Config {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

// Records encrypts the records of a TLS client, including ones that crypto/tls never sends.
type Records struct {
	secret []byte
	seal   cipher.AEAD
	iv     []byte
	next   uint64
}

// RawClient performs a TLS client handshake, and returns a Records with which the test can encrypt its own records.
func RawClient(t *testing.T, shake func(*tls.Config) *tls.Conn) (theirs *tls.Conn, out *Records) {
	t.Helper()
	var log bytes.Buffer
	theirs = shake(&tls.Config{InsecureSkipVerify: true, KeyLogWriter: &log})
	if err := theirs.Handshake(); err != nil {
		t.Fatal(err)
	}
	if suite := theirs.ConnectionState().CipherSuite; suite != tls.TLS_AES_128_GCM_SHA256 {
		t.Skipf("the connection uses %s, and the test knows AES-128-GCM", tls.CipherSuiteName(suite))
	}
	_, line, _ := strings.Cut(log.String(), "CLIENT_TRAFFIC_SECRET_0 ")
	line, _, _ = strings.Cut(line, "\n")
	secret, err := hex.DecodeString(line[strings.Index(line, " ")+1:])
	if err != nil {
		t.Fatal(err)
	}
	out = new(Records)
	out.begin(secret)
	return theirs, out
}

// expand is HKDF-Expand-Label of RFC 8446, section 7.1.
func expand(secret []byte, label string, size int) []byte {
	label = "tls13 " + label
	b, err := hkdf.Expand(sha256.New, secret, string([]byte{0, byte(size), byte(len(label))})+label+"\x00", size)
	if err != nil {
		panic(err)
	}
	return b
}

func (r *Records) begin(secret []byte) {
	block, err := aes.NewCipher(expand(secret, "key", 16))
	if err != nil {
		panic(err)
	}
	r.seal, err = cipher.NewGCM(block)
	if err != nil {
		panic(err)
	}
	r.secret, r.iv, r.next = secret, expand(secret, "iv", 12), 0
}

// TLS record content types.
const (
	IsHandshake = 22
	IsData      = 23
)

func (r *Records) Record(kind byte, body ...byte) []byte {
	body = append(bytes.Clone(body), kind)
	head := []byte{IsData, 3, 3, 0, byte(len(body) + r.seal.Overhead())}
	nonce := bytes.Clone(r.iv)
	binary.BigEndian.PutUint64(nonce[4:], binary.BigEndian.Uint64(nonce[4:])^r.next)
	r.next++
	return append(head, r.seal.Seal(nil, nonce, body, head)...)
}

// Update returns a KeyUpdate record that requests an update from the peer too, and switches to the new keys. See RFC
// 8446, section 4.6.3.
func (r *Records) Update() []byte {
	const keyUpdate, updateRequested = 24, 1
	b := r.Record(IsHandshake, keyUpdate, 0, 0, 1, updateRequested)
	r.begin(expand(r.secret, "traffic upd", 32))
	return b
}
