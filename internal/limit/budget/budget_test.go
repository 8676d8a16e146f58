package budget

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const mib = 1 << 20

func fill(a *Account) int {
	for a.Take(1 << 10) {
	}
	return a.Held()
}

func TestFullAccountsLeaveRoomForOthers(t *testing.T) {
	b := New(64 * mib)
	for i, want := range []int{32 * mib, 16 * mib, 8 * mib} {
		a := b.Account(0)
		if got := fill(&a); got < want-2*step || got > want+2*step {
			t.Errorf("account %d holds %d, want %d", i, got, want)
		}
	}
}

func TestAccountKeepsItsOwnLimit(t *testing.T) {
	for _, b := range []*Budget{New(64 * mib), nil} {
		a := b.Account(mib)
		if got := fill(&a); got != mib {
			t.Errorf("holds %d, want %d", got, mib)
		}
	}
}

func TestEmptyAccountTakesOneItemOfAnySize(t *testing.T) {
	a := New(mib).Account(mib)
	if !a.Take(4*mib) || a.Take(1) {
		t.Errorf("holds %d, want the first item only", a.Held())
	}
}

func TestBudgetIsKeptAndReturned(t *testing.T) {
	const largest = 100 << 10
	rnd, b := testwait.Rand(t.Name()), New(8*mib)
	accounts := make([]Account, 10)
	for i := range accounts {
		accounts[i] = b.Account(0)
	}
	for range 20_000 {
		a := &accounts[rnd.IntN(len(accounts))]
		if size := rnd.IntN(largest); rnd.IntN(3) > 0 {
			a.Take(size)
		} else {
			a.Release(min(size, a.Held()))
		}
		if most := b.Limit() + len(accounts)*(largest+step); b.Used() > most {
			t.Fatalf("%d bytes are used, want at most %d", b.Used(), most)
		}
	}
	for i := range accounts {
		accounts[i].Release(accounts[i].Held())
	}
	if b.Used() != 0 {
		t.Errorf("%d bytes are used by empty accounts", b.Used())
	}
}

func TestPartLeavesTheRest(t *testing.T) {
	whole := New(64 * mib)
	part := whole.Part(16 * mib)
	for range 20 {
		fill(new(part.Account(0)))
	}
	if used := whole.Used(); used != part.Used() || used < 15*mib || used > 17*mib {
		t.Errorf("the whole has %d bytes and the part %d, want about 16 MiB in both", used, part.Used())
	}
	if got := fill(new(whole.Part(64 * mib).Account(0))); got > 25*mib {
		t.Errorf("another part got %d bytes, more than half of what was free", got)
	}
}
