package testwait

import "testing"

func TestRandDependsOnSeedAndPurpose(t *testing.T) {
	t.Setenv(SeedVariable, "")
	first := Rand("a").Uint64()
	if again := Rand("a").Uint64(); again != first {
		t.Errorf("the same seed and purpose give %d and %d", first, again)
	}
	if Rand("b").Uint64() == first {
		t.Error("another purpose gave the same number")
	}
	t.Setenv(SeedVariable, "2")
	if Rand("a").Uint64() == first {
		t.Error("another seed gave the same number")
	}
}
