package architecture

import (
	"os/exec"
	"strings"
	"testing"
)

// A program that uses only its local agent must not link the node or the node's libraries, even indirectly.
func TestClientDoesNotLinkTheNode(t *testing.T) {
	files(t, "../..") // makes go test discard a cached result when a source file changes
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", module+"/client").Output()
	if err != nil || !strings.Contains(string(out), module+"/internal/control/agentconn\n") {
		t.Fatalf("go list: %v\n%s", err, out)
	}
	forbidden := []string{
		"github.com/hashicorp/memberlist", "go.nanomsg.org/mangos", "go.etcd.io/bbolt", "github.com/prometheus",
		module + "/cmd", module + "/cluster", module + "/unicast",
	}
	for dependency := range strings.FieldsSeq(string(out)) {
		for _, prefix := range forbidden {
			if strings.HasPrefix(dependency, prefix) {
				t.Errorf("package client depends on %s", dependency)
			}
		}
	}
}
