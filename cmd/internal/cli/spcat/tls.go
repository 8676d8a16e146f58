package spcat

import (
	"crypto/tls"
	"crypto/x509"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// maxPEMFile limits the size of a certificate file. A system CA bundle is about 250 KiB.
const maxPEMFile = 4 * fsutil.MiB

func (o *socketOptions) tlsConfig(addresses []address) (*tls.Config, error) {
	ca, cert, key := o.cacert, o.cert, o.tlsKey
	// With --join, --insecure permits an unsecured cluster, so it must not enable TLS by itself.
	insecure := o.cluster.Insecure && len(o.cluster.Join) == 0
	listens, wanted := false, ca != "" || cert != "" || key != "" || insecure
	for _, a := range addresses {
		if strings.HasPrefix(a.url, "tls+") || strings.HasPrefix(a.url, "wss:") {
			wanted = true
			listens = listens || a.listen
		}
	}
	if !wanted {
		return nil, nil
	}
	// NNG with mbedTLS 2 supports nothing later than TLS 1.2.
	cfg := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: o.cluster.Insecure}
	if ca != "" {
		pem, err := fsutil.Read(ca, maxPEMFile)
		if err != nil {
			return nil, command.Usage("cannot read --cacert: %v", err)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return nil, command.Usage("--cacert %s contains no PEM certificate", ca)
		}
		cfg.RootCAs, cfg.ClientCAs = pool, pool
		if !cfg.InsecureSkipVerify {
			cfg.ClientAuth = tls.RequireAndVerifyClientCert
		}
	}
	switch {
	case cert != "":
		if key == "" {
			key = cert
		}
		pair, err := readKeyPair(cert, key)
		if err != nil {
			return nil, command.Usage("--cert %s and --key %s are not a valid key pair: %v", cert, key, err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	case key != "":
		return nil, command.Usage("--key requires --cert")
	case listens:
		return nil, command.Usage("a TLS listener requires a certificate; set --cert FILE, and --key FILE if the key is in a separate file")
	}
	return cfg, nil
}

// readKeyPair reads a certificate and its key. One file with both is read once, since it may be a pipe.
func readKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := fsutil.Read(certFile, maxPEMFile)
	key := cert
	if err == nil && keyFile != certFile {
		key, err = fsutil.Read(keyFile, maxPEMFile)
	}
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}
