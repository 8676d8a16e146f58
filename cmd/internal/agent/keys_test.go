package agent

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

// A service that does not take part in key rotation blocks every key change, so the fault explains what its program
// lacks.
func TestKeysFaultExplainsServiceWithoutRekey(t *testing.T) {
	nodes := rekey.Report{"billing": {Err: &unicast.Error{Node: "billing", Err: unicast.ErrNoListener}}}
	f := keysFault(api.KeyChange{Do: api.KeysRotate}, nodes, &rekey.LockoutError{Nodes: []string{"billing"}, Why: "did not say"})
	if f.Code != api.CodeRefused || !strings.Contains(f.Error(), "billing: its program") || !strings.Contains(f.Error(), "rekey.Open") {
		t.Errorf("got %s: %v; want a refusal that mentions billing and rekey.Open", f.Code, f)
	}
}
