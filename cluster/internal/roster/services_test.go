package roster

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// The test compares a set with a map through random changes, and checks that earlier versions of the set are
// unchanged.
func TestServices(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	sets, models := []Services{{}}, []map[string]string{{}}
	for range 200 {
		from := max(0, len(sets)-1-r.IntN(3))
		model := maps.Clone(models[from])
		var changes []wirefmt.Service
		for range r.IntN(40) {
			c := wirefmt.Service{Name: fmt.Sprint("s", r.IntN(400)), Endpoint: []string{"", ":1", "tcp://127.0.0.1:1"}[r.IntN(3)]}
			if changes, model[c.Name] = append(changes, c), c.Endpoint; c.Endpoint == "" {
				delete(model, c.Name)
			}
		}
		set, err := sets[from].With(1, changes...)
		if err != nil {
			t.Fatal(err)
		}
		sets, models = append(sets, set), append(models, model)
	}
	for i, set := range sets {
		var want []wirefmt.Service
		size := 0
		for _, name := range slices.Sorted(maps.Keys(models[i])) {
			want, size = append(want, wirefmt.Service{Name: name, Endpoint: models[i][name]}), size+wirefmt.ServiceSize(name, set.Get(name))
		}
		if !slices.Equal(slices.Collect(set.All), want) || set.Len() != len(want) || set.Bytes != size || set.Get("s") != "" {
			t.Fatalf("version %d has %d services of %d bytes, want %d of %d", i, set.Len(), set.Bytes, len(want), size)
		}
	}
}

func TestChangeCopiesLittle(t *testing.T) {
	var set Services
	for i := range wirefmt.MaxServices {
		set, _ = set.With(1, wirefmt.Service{Name: fmt.Sprint("s", i), Endpoint: ":1"})
	}
	fuzzing.AllocsWithin(t, 8<<10, func() { _, _ = set.With(2, wirefmt.Service{Name: "s500", Endpoint: ":2"}) })
}

func TestSetMayReachItsLimitsButNotExceedThem(t *testing.T) {
	service := wirefmt.Service{Name: "last", Endpoint: ":1"}
	var many []wirefmt.Service
	for i := range wirefmt.MaxServices {
		many = append(many, wirefmt.Service{Name: fmt.Sprint("s", i), Endpoint: ":1"})
	}
	spare := wirefmt.MaxServiceSet - wirefmt.ServiceSize(service.Name, service.Endpoint)
	for excess := range 2 {
		for what, set := range map[string]Services{"services": servicesOf(1, many[1-excess:]...), "bytes": {Bytes: spare + excess}} {
			if _, err := set.With(2, service); errors.As(err, new(*codec.LimitError)) != (excess > 0) {
				t.Errorf("%d %s over the limit: got %v, want a LimitError only beyond it", excess, what, err)
			}
		}
	}
}
