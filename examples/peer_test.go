//go:build integration

package examples

import (
	"os/exec"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// The server answers two clients. The second is nngcat, where it is installed.
func TestPeer(t *testing.T) {
	ex := newExample(t, "peer/server")
	server := ex.Run("tcp://127.0.0.1:0")
	url := server.Await(`listening at (\S+)`)[1]
	client := ex.Start(ex.path, "peer/client", url, "Ada")
	if nngcat, err := exec.LookPath("nngcat"); err == nil {
		ex.Start(nngcat, "--pair1", "--dial", url, "--data", "Eve", "--ascii").Await("Hello, Eve")
	}
	client.Await(`\[#[01]\]Hello, Ada#1`)
	for _, p := range []*harness.Process{client, server} {
		p.Signal(syscall.SIGTERM)
		p.End(0)
	}
}
