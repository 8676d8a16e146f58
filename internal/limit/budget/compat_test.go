package budget

import "testing"

// Programs can reach these methods through unicast.Messenger.Budget and sp.Overlay, so they are released API. The API
// comparison in test/released does not cover internal types.
type (
	releasedBudget interface {
		Part(limit int) *Budget
		Limit() int
		Used() int
		Account(limit int) Account
		Shared(limit int) *Shared
	}
	releasedShared interface {
		Take(bytes int) bool
		Force(bytes int)
		Give(bytes int)
	}
	releasedAccount interface {
		releasedShared
		Held() int
		Fits(bytes int) bool
	}
)

func TestReleasedMethodsStillWork(t *testing.T) {
	var b releasedBudget = New(mib)
	var account releasedAccount = new(b.Account(mib))
	for name, holder := range map[string]releasedShared{"Account": account, "Shared": b.Shared(mib)} {
		if !holder.Take(1024) {
			t.Fatalf("%s: Take failed on an unused budget", name)
		}
		holder.Give(1024)
		if got := b.Used(); got != 0 {
			t.Errorf("%s: Used() = %d after Give, want 0", name, got)
		}
	}
}
