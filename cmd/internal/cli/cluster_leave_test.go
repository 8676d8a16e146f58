package cli_test

import (
	"encoding/json"
	"io"
	"net/http"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

func TestDrainDoesNotStopAnOlderAgent(t *testing.T) {
	older := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == api.PathLeave {
			t.Error("the agent was told to leave")
		}
		w.WriteHeader(http.StatusBadRequest)
		json.NewEncoder(w).Encode(api.NewFault(api.CodeUsage, "", wiretext.UnknownRoute+r.URL.Path, nil))
	}
	if exit := runAgainst(t, older, io.Discard, "leave", "--drain"); exit != 1 {
		t.Errorf("got exit code %d, want 1", exit)
	}
}

func TestDrainFailsIfTheAgentDies(t *testing.T) {
	dying := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `{"phase":"delivering","waiting":3}`) }
	if exit := runAgainst(t, dying, io.Discard, "leave", "--drain"); exit != 2 {
		t.Errorf("got exit code %d, want 2", exit)
	}
}
