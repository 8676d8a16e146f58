package share

import (
	"testing"
	"time"
)

func TestNothingIsAcceptedFromAPeerWithoutWriteAccess(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, denied := c.startPair()
		denied.denied.Store(true)
		denied.send("x")
		sleep(10 * time.Second)
		_, _, err := a.shared.Ask(c.Context(), denied.Self(""))
		c.wantErr("fetch", err, errNoWriteLine)
		if denied.sharer.Drain(c.within(2*time.Second)) == nil {
			c.Error("the handover was confirmed")
		}
		c.wantState("", a)
	})
}

func TestRevokedPeerCannotFetch(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.newNode().share("secret", Traits{})
		revoked := c.newNode()
		revoked.revoked.Store(true)
		revoked.share("", Traits{})
		sleep(10 * time.Second)
		c.wantState("", revoked)
	})
}

func TestStatesWithDifferentOptionsAreNotMerged(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.newNode().share("a", Traits{}), c.newNode().share("b", Traits{Kind: "expiry"})
		c.wantErr("Synced", b.shared.Synced(c.within(time.Minute)), ErrOtherOptions)
		sleep(10 * time.Second)
		c.wantState("a", a)
		c.wantState("b", b)
	})
}
