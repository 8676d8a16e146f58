package cluster

import (
	"testing"
	"testing/synctest"
)

func TestMapGetDecodesAFlatValueOnce(t *testing.T) {
	type item struct {
		Name  string
		Count int
	}
	simulatedAlone(t, func(t *testing.T) {
		m, err := ShareMap[item](start(t, "a"), "m")
		must(t, err)
		for _, want := range []item{{"tea", 1}, {"coffee", 2}} {
			must(t, m.Set("k", want))
			synctest.Wait()
			var got item
			if allocs := testing.AllocsPerRun(100, func() { got, _ = m.Get("k") }); allocs > 1 || got != want {
				t.Errorf("got %v with %v allocations, want %v with at most 1", got, allocs, want)
			}
		}
		must(t, m.Delete("k"))
		if got, ok := m.Get("k"); ok {
			t.Errorf("got %v after the deletion", got)
		}
	})
}

func TestCallerOwnsTheResultOfMapGet(t *testing.T) {
	type order struct{ Inner struct{ Lines []string } }
	simulated(t, func(t *testing.T) {
		m, err := ShareMap[order](start(t, "a"), "m")
		must(t, err)
		var value order
		value.Inner.Lines = []string{"tea"}
		must(t, m.Set("k", value))
		first, _ := m.Get("k")
		first.Inner.Lines[0] = "changed"
		if second, _ := m.Get("k"); second.Inner.Lines[0] != "tea" {
			t.Errorf("got %v, want tea", second)
		}
	})
}
