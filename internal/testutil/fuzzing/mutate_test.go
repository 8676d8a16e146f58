package fuzzing

import (
	"reflect"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMutationIsDeterministic(t *testing.T) {
	newInput := func() []any { return []any{[]byte("\x03abc"), "", byte(1), true} }
	input, changed := newInput(), 0
	one, other := testwait.Rand("same"), testwait.Rand("same")
	for range 1000 {
		mutant := mutate(one, input)
		if again := mutate(other, input); !reflect.DeepEqual(mutant, again) {
			t.Fatalf("the same seed gives %v and %v", mutant, again)
		}
		if !reflect.DeepEqual(mutant, input) {
			changed++
		}
	}
	if !reflect.DeepEqual(input, newInput()) {
		t.Errorf("the input was changed to %v", input)
	}
	if changed < 800 {
		t.Errorf("only %d of 1000 mutants differ from the input", changed)
	}
}

func TestMutationFindsAnUncheckedLength(t *testing.T) {
	r := testwait.Rand(t.Name())
	for range 200 {
		if b := mutate(r, []any{[]byte("\x03abc")})[0].([]byte); len(b) > 0 && int(b[0]) > len(b)-1 {
			return
		}
	}
	t.Error("no mutant has a length beyond its end")
}
