package rig

import (
	"fmt"
	"log"
	"slices"
	"strings"
)

// Names lists all as a flag takes them.
func Names[T fmt.Stringer](all []T) string {
	var names []string
	for _, one := range all {
		names = append(names, one.String())
	}
	return strings.Join(names, ",")
}

// Choose returns the elements that a flag lists, in the order of all. An unknown name ends the program.
func Choose[T fmt.Stringer](all []T, list string) []T {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.ContainsFunc(all, func(one T) bool { return one.String() == name }) {
			log.Fatalf("there is no %q; choose among %s", name, Names(all))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(one T) bool { return !slices.Contains(names, one.String()) })
}

// InTurn returns the systems in their order for a round. Each round begins with the next one.
func InTurn[T any](systems []T, round int) []T {
	first := round % len(systems)
	return slices.Concat(systems[first:], systems[:first])
}
