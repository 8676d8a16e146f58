package agent

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestReportHasNoCommandLine(t *testing.T) {
	var h api.Handler
	h.Command = "load --password secret ("
	h.Error, h.LastFailure = "sh: syntax error in `"+h.Command+"'", h.Command
	reported := reportedHandler(h)
	if b, _ := json.Marshal(reported); strings.Contains(string(b), "secret") || reported.Topics[0] != "*" {
		t.Errorf("got %s, want topic * and no command line", b)
	}
}
