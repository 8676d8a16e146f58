//go:build integration

package clients

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

const token = "a-token-for-the-tests"

// The gateway does not encrypt, so other machines reach it through a proxy, which may add a path.
func TestGatewayBehindTLS(t *testing.T) {
	Dir(t)
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_HTTP_TOKEN="+token)
	gateway := freeport.Addr(t)
	m.Agent("web", "--http", gateway).Parley("listen", "--topic", "echo", "--exec", "cat")

	proxy := httptest.NewUnstartedServer(http.StripPrefix("/parley", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: gateway})))
	proxy.Config.ErrorLog = log.New(io.Discard, "", 0)
	proxy.StartTLS()
	t.Cleanup(proxy.Close)
	trusted := filepath.Join(m.Dir, "proxy.pem")
	if err := os.WriteFile(trusted, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	address := Address{URL: proxy.URL + "/parley/", Token: token}
	for _, l := range []Language{Python, JavaScript} {
		harness.Launch(t, l.callerCommand(t, address)).Await(`the certificate of .* was rejected`)
	}

	t.Setenv("SSL_CERT_FILE", trusted)
	t.Setenv("NODE_EXTRA_CA_CERTS", trusted)
	for _, l := range []Language{Python, JavaScript} {
		call := MethodCall{Method: "request", Node: "web", Topic: "echo", Body: []byte("tea"), Timeout: testwait.Limit, Options: map[string]any{"wait": true}}
		if result, err := StartCaller(t, l, address).Do(call); err != nil || string(result.Body) != "tea" {
			t.Errorf("%s got %+v, %v; want the body tea", l, result, err)
		}
	}
}
