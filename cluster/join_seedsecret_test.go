package cluster

import (
	"strings"
	"testing"
)

// An invitation must never pass as a seed, because a valid seed is logged and its host is sent to a name server.
func TestSeedWithAnInvitationIsRefusedWithoutQuotingIt(t *testing.T) {
	body := strings.Repeat("s3cret", 14)
	for _, seed := range []string{"parley1+" + body, body, body + ":7946", "parley1%2B" + body, "dns+srv://" + body, "mdns://" + body, "exec:echo parley1+" + body} {
		if err := CheckSeed(seed); err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("CheckSeed(%q) = %v, want an error that does not quote the secret", seed, err)
		}
	}
}
