// Package mapset manages the replicated maps that an agent keeps for its clients.
//
// Package agent keeps a [Set] in line with its configuration, and package session reads and writes the maps on behalf
// of clients. Each [Map] wraps a cluster.Map of JSON values, and returns errors as *api.Fault values. In an owned
// map, the agent's node owns a key for as long as a client holds it (hold.go).
package mapset

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// Set holds the maps of one node, which close when the node does. The zero value is empty, and maps cannot be added
// to it.
//
// Add and Retain must not run concurrently with each other. The other methods may be called at any time.
type Set struct {
	node        *cluster.Node
	holdMemory  *budget.Shared
	stallMemory *budget.Shared
	log         *slog.Logger

	mu     sync.Mutex
	byName map[string]*Map
}

// New returns an empty Set. The memory used by held keys and stalled clients counts against the given budget.
func New(node *cluster.Node, memory *budget.Budget, log *slog.Logger) *Set {
	return &Set{
		node: node, log: log, byName: make(map[string]*Map),
		holdMemory: memory.Shared(maxHoldBytes), stallMemory: memory.Shared(maxStalledBytes),
	}
}

// Add opens the maps that the Set does not have yet. After an error, some of them may be open.
func (s *Set) Add(specs []Spec) error {
	present := s.Specs()
	for _, spec := range specs {
		if _, ok := specOf(present, spec.Name); ok {
			continue
		}
		m, err := s.open(spec)
		if err != nil {
			return fmt.Errorf("cannot open the map %s: %w", spec, err)
		}
		s.mu.Lock()
		s.byName[spec.Name] = m
		s.mu.Unlock()
	}
	return nil
}

// Retain closes the maps that are not in specs. It reports whether specs has different options for a remaining map. It
// does not apply those options, because that would lose the map's keys.
func (s *Set) Retain(specs []Spec) (optionsDiffer bool) {
	for _, m := range s.sorted() {
		if wanted, ok := specOf(specs, m.spec.Name); ok {
			optionsDiffer = optionsDiffer || wanted != m.spec
			continue
		}
		s.mu.Lock()
		delete(s.byName, m.spec.Name)
		s.mu.Unlock()
		s.log.Info("this node no longer replicates a map", "map", m.spec.Name, "keys", m.shared.Len())
		m.remove()
	}
	return optionsDiffer
}

func (s *Set) sorted() []*Map {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.byName), func(a, b *Map) int { return strings.Compare(a.spec.Name, b.spec.Name) })
}

func (s *Set) Specs() (all []Spec) {
	for _, m := range s.sorted() {
		all = append(all, m.spec)
	}
	return all
}

func (s *Set) Describe() (all []api.MapInfo) {
	for _, m := range s.sorted() {
		all = append(all, m.describe())
	}
	return all
}

func (s *Set) Find(name string) (*Map, error) {
	s.mu.Lock()
	m := s.byName[name]
	s.mu.Unlock()
	if m != nil {
		return m, nil
	}
	if spec, err := ParseSpec(name); err != nil {
		return nil, fault(api.CodeUsage, "%v", err)
	} else if spec.Name != name {
		return nil, fault(api.CodeUsage, "a map's options are set in the agent's configuration; use only %s here", spec.Name)
	}
	var known []string
	for _, spec := range s.Specs() {
		known = append(known, spec.Name)
	}
	advice := api.Advise(`start the agent with --map %s, or add it to "map" in its configuration file and run "parley reload"`,
		display.Argument(name, "NAME"))
	f := api.Explain(api.CodeNoMap, "", "the agent does not have the map "+name, advice, nil)
	return nil, f.Suggesting(api.DidYouMean(suggest.Word(name, known)))
}

func fault(code api.Code, format string, args ...any) *api.Fault {
	return api.NewFault(code, "", fmt.Sprintf(format, args...), nil)
}
