package cli_test

import (
	"io"
	"net/http"
	"testing"
)

func TestDrainFailsIfTheAgentDies(t *testing.T) {
	dying := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `{"phase":"delivering","waiting":3}`) }
	if exit := runAgainst(t, dying, io.Discard, "leave", "--drain"); exit != 2 {
		t.Errorf("got exit code %d, want 2", exit)
	}
}
