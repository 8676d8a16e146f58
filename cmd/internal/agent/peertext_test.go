package agent

import (
	"errors"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
)

// Nodes of other versions also match these error texts.
func TestHubErrorTextsAreRecognized(t *testing.T) {
	if !peerCouldNotStart(errors.New(hub.NotStartedText + "why")) {
		t.Errorf("peerCouldNotStart does not recognize %q", hub.NotStartedText)
	}
	if !peerHadNoFreeListener(hub.ErrNotStarted) {
		t.Errorf("peerHadNoFreeListener does not recognize %q", hub.ErrNotStarted)
	}
	if text := (&hub.NoListenerError{Topic: "t"}).Error(); !peerNamesTopic(text) {
		t.Errorf("peerNamesTopic does not recognize %q", text)
	}
}
