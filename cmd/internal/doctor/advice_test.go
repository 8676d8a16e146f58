package doctor

import (
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

func TestAdviceForGoneNodesListsThem(t *testing.T) {
	self := new(node)
	self.Report = &status.Report{Trust: &status.Trust{Renews: true}}
	e := &evidence{nodes: []*node{self}, invited: invitations{patterns: []string{"worker-*"}}}

	do, cmd := e.adviceForGone([]string{"db.eu", "worker-1"})
	if !strings.Contains(do, "If `db.eu` is permanently gone, `parley ca revoke") || cmd != `parley members --forget --name '/^(db\.eu|worker-1)$/'` {
		t.Errorf("a server and a pattern's node: got %s %s, want advice to revoke and forget them", do, cmd)
	}

	var many []string
	for i := range 1000 {
		many = append(many, fmt.Sprint("worker-", i))
	}
	if do, cmd := e.adviceForGone(many); strings.Contains(do, "revoke") || !strings.HasSuffix(cmd, "--name PATTERN") {
		t.Errorf("many nodes of a pattern: got %s %s, want a placeholder and no revocation", do, cmd)
	}
}
