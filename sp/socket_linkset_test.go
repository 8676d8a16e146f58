package sp

import (
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestLinkSetSnapshotsAreOrderedAndImmutable(t *testing.T) {
	random := testwait.Rand(t.Name())
	var set linkSet
	var model []*link
	for range 300 {
		before, wantBefore := set.snapshot(), slices.Clone(model)
		if len(model) == 0 || random.IntN(3) > 0 {
			model = append(model, new(link))
			set.add(model[len(model)-1])
		} else {
			i := random.IntN(len(model))
			set.remove(model[i])
			model = slices.Delete(model, i, i+1)
		}
		if !slices.Equal(set.snapshot(), model) {
			t.Fatal("the snapshot differs from the links")
		}
		if !slices.Equal(before, wantBefore) {
			t.Fatal("a change has modified an earlier snapshot")
		}
	}
}
