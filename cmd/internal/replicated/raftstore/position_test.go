package raftstore

import "testing"

func TestPositionsAreOrderedOnlyWithinAnOutbox(t *testing.T) {
	var ascending []Position
	for generation := range int64(2) {
		for term := range uint64(2) {
			for index := range uint64(2) {
				ascending = append(ascending, Position{Generation: generation, Term: term, Index: index})
			}
		}
	}
	for i, p := range ascending {
		for j, other := range ascending {
			for _, other.ID = range []string{p.ID, "another outbox"} {
				if got, want := p.IsAfter(other), p.ID == other.ID && i > j; got != want {
					t.Errorf("%+v.IsAfter(%+v): got %v, want %v", p, other, got, want)
				}
				l, earlier := Lineage{ID: p.ID, Generation: p.Generation}, Lineage{ID: other.ID, Generation: other.Generation}
				if got, want := l.Supersedes(earlier), p.ID == other.ID && i/4 > j/4; got != want {
					t.Errorf("%+v.Supersedes(%+v): got %v, want %v", l, earlier, got, want)
				}
			}
		}
	}
}
