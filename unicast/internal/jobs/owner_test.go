package jobs

import (
	"errors"
	"slices"
	"strconv"
	"testing"
)

func TestRankingListsTheSuccessiveOwnersOfAKey(t *testing.T) {
	members := []Member{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}
	ranking, owned := NewRanking(members, nil), make(map[string]int)
	for i := range 400 {
		key, remaining := strconv.Itoa(i), slices.Clone(members)
		var want []string
		for range 3 {
			owner := Owner(remaining, key)
			want = append(want, remaining[owner].Name)
			remaining = slices.Delete(remaining, owner, owner+1)
		}
		if got := ranking.AppendOwners(nil, key, 3); !slices.Equal(got, want) {
			t.Fatalf("key %s: got %v, want %v", key, got, want)
		}
		owned[want[0]]++
	}
	for _, m := range members {
		if owned[m.Name] < 70 {
			t.Errorf("the keys are spread unevenly: %v", owned)
		}
	}
}

func TestOverdueNodeMakesOnlyItsOwnKeysUncertain(t *testing.T) {
	overdue := map[string]error{"b": errDown}
	ranking := NewRanking([]Member{{Name: "a"}}, overdue)
	for i := range 20 {
		key := strconv.Itoa(i)
		var want error
		if Owner([]Member{{Name: "a"}, {Name: "b"}}, key) == 1 {
			want = errDown
		}
		_, err := ranking.Owner(key)
		if uncertain := SuspectOwnerError("a", overdue, key); !errors.Is(err, want) || !errors.Is(uncertain, want) {
			t.Errorf("key %s: got %v and %v, want %v", key, err, uncertain, want)
		}
		if owners := ranking.AppendOwners(nil, key, 1); (len(owners) == 0) != (want != nil) {
			t.Errorf("key %s: got owners %v, want none exactly if the overdue node owns the key", key, owners)
		}
	}
}
