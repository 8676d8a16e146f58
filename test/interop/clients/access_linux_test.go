//go:build integration

package clients

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// These programs connect first without and then with a client certificate. Their arguments are the URL, the token and
// a PEM file.
var certificatePrograms = map[Language]string{
	Python: `import ssl, sys, parley.blocking
url, token, pem = sys.argv[1:]
context = ssl.create_default_context(cafile=pem)
try:
    parley.blocking.connect(url=url, token=token, ssl=context)
except parley.Error as e:
    print(e.code)
context.load_cert_chain(pem)
print(parley.blocking.connect(url=url, token=token, ssl=context).node)`,

	JavaScript: `import fs from "node:fs";
import { connect } from "parley-mesh";
const [url, token, file] = process.argv.slice(1);
const pem = fs.readFileSync(file);
await connect({ url, token, tls: { ca: pem } }).catch((e) => console.log(e.code));
const p = await connect({ url, token, tls: { ca: pem, cert: pem, key: pem } });
console.log(p.node);
await p.close();`,
}

func TestClientCertificate(t *testing.T) {
	Dir(t)
	t.Parallel()
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_HTTP_TOKEN="+token)
	gateway := freeport.Addr(t)
	m.Agent("web", "--http", gateway)

	proxy := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: gateway}))
	proxy.Config.ErrorLog = log.New(io.Discard, "", 0)
	// With TLS 1.3 the client writes before it is rejected, so a reset could overtake the alert.
	proxy.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, MaxVersion: tls.VersionTLS12}
	proxy.StartTLS()
	t.Cleanup(proxy.Close)

	key, err := x509.MarshalPKCS8PrivateKey(proxy.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	both := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw})
	both = append(both, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	file := filepath.Join(m.Dir, "both.pem")
	if err := os.WriteFile(file, both, 0o600); err != nil {
		t.Fatal(err)
	}
	for l, source := range certificatePrograms {
		if got := harness.Launch(t, l.Command(t, source, proxy.URL, token, file)).End(0); got != "bad_certificate\nweb\n" {
			t.Errorf("%s printed %q, want bad_certificate and then web", l, got)
		}
	}
}

// These programs switch to another user with the group in their second argument, and connect to the socket in their
// first.
var otherUserPrograms = map[Language]string{
	Python: `import os, sys, parley.blocking
os.setgroups([int(sys.argv[2])])
os.setgid(54320)
os.setuid(54320)
print("at", parley.blocking.connect(socket=sys.argv[1]).node)`,

	JavaScript: `import { connect } from "parley-mesh";
process.setgroups([Number(process.argv[2])]);
process.setgid(54320);
process.setuid(54320);
console.log("at", (await connect({ socket: process.argv[1] })).node);`,
}

func TestAnotherUserNeedsTheSocketsGroup(t *testing.T) {
	Dir(t)
	if os.Getuid() != 0 {
		t.Skip("only root can become another user")
	}
	t.Parallel()
	dir, err := os.MkdirTemp("/tmp", "group")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(dir, "service.sock")
	harness.NewMachine(t).Agent("service", "--socket", socket, "--socket-group", "54321")
	for l, source := range otherUserPrograms {
		harness.Launch(t, l.Command(t, source, socket, "54320")).Await(`does not have permission .*usermod -aG 54321`)
		harness.Launch(t, l.Command(t, source, socket, "54321")).Await(`^at service`)
	}
}
