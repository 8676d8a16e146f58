//go:build integration

package matrix_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

// end is one end of a conversation.
type end interface {
	// connected waits until a sent message would arrive, as far as the end can tell.
	connected(ctx context.Context) error
	say(ctx context.Context, body []byte) error
	hear(ctx context.Context) ([]byte, error)
	// heard returns a received message without blocking.
	heard() (body []byte, ok bool)
	close()
}

type setup struct {
	role   string
	url    string
	listen bool
	says   []byte // the first message, which cats need at startup
	answer []byte // the reply, if the role sends one
	begins bool
	tls    *credentials
}

// An inbox holds the messages that an end has received.
type inbox chan []byte

func newInbox() inbox { return make(inbox, 16) }

// put drops body if the inbox is full, because some peers repeat their message.
func (i inbox) put(body []byte) {
	select {
	case i <- body:
	default:
	}
}

func (i inbox) hear(ctx context.Context) ([]byte, error) {
	select {
	case b := <-i:
		return b, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("heard nothing: %w", ctx.Err())
	}
}

func (i inbox) heard() ([]byte, bool) {
	select {
	case b := <-i:
		return b, true
	default:
		return nil, false
	}
}

// credentials holds the certificate that both ends present and trust, in memory and as files.
type credentials struct {
	cert            tls.Certificate
	pool            *x509.CertPool
	certPEM, keyPEM string
}

// config returns the configuration for an end in this process. Debian's NNG supports only TLS 1.2.
func (c *credentials) config() *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{c.cert}, RootCAs: c.pool, MinVersion: tls.VersionTLS12}
}

func newCredentials(t *testing.T) *credentials {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "localhost"}, DNSNames: []string{"localhost"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	c := &credentials{cert: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, pool: x509.NewCertPool()}
	c.pool.AddCert(cert)
	dir := t.TempDir()
	c.certPEM, c.keyPEM = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	for path, block := range map[string]*pem.Block{
		c.certPEM: {Type: "CERTIFICATE", Bytes: der}, c.keyPEM: {Type: "PRIVATE KEY", Bytes: pkcs8},
	} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

type addresses struct {
	dir  string
	next atomic.Uint32
}

func newAddresses(t *testing.T) *addresses {
	dir, err := os.MkdirTemp("", "sp") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return &addresses{dir: dir}
}

func (a *addresses) url(scheme string) (string, error) {
	switch scheme {
	case "inproc":
		return fmt.Sprintf("inproc://interop-%d", a.next.Add(1)), nil
	case "ipc":
		return fmt.Sprintf("ipc://%s/%d", a.dir, a.next.Add(1)), nil
	}
	path := ""
	if strings.HasPrefix(scheme, "ws") {
		path = "/sp"
	}
	host, err := freeport.Find()
	return scheme + "://" + host + path, err
}

// toDial converts a listen URL into a dial URL. TLS needs the host name in the certificate.
func toDial(url string) string {
	if strings.HasPrefix(url, "tls+") || strings.HasPrefix(url, "wss:") {
		return strings.Replace(url, "127.0.0.1", "localhost", 1)
	}
	return url
}
