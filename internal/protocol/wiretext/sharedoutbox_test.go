package wiretext

import "testing"

// delivery.IsServerRejection parses these texts.
func TestServerRejectionsAreUnchanged(t *testing.T) {
	for got, want := range map[string]string{
		ServerNotListed: "this worker does not accept jobs from a shared outbox at ",
		ServerForbidden: " hosts the shared outbox, so the policy must also allow it to send this job",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
