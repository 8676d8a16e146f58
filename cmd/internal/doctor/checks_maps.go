package doctor

import (
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

func hasMaps(e *evidence) bool {
	for n := range e.reporters {
		if len(n.Maps) > 0 {
			return true
		}
	}
	return false
}

type mapHolders struct {
	byOption map[string][]string
	// conflict is a conflict that an agent reported. It is the only evidence of the options that a Go program uses.
	conflict string
}

func conflictingMaps(e *evidence) (found []Finding) {
	byName := make(map[string]*mapHolders)
	for n := range e.reporters {
		for _, m := range n.Maps {
			h := byName[m.Name]
			if h == nil {
				h = &mapHolders{byOption: make(map[string][]string)}
				byName[m.Name] = h
			}
			h.byOption[optionOf(m)] = append(h.byOption[optionOf(m)], n.Name)
			if m.Conflict != "" {
				h.conflict = quote("The error at "+name(n.Name), m.Conflict)
			}
		}
	}
	for mapName, h := range sorted(byName) {
		if len(h.byOption) > 1 || h.conflict != "" {
			found = append(found, h.finding(mapName))
		}
	}
	return found
}

func (h *mapHolders) finding(mapName string) Finding {
	f := Finding{Result: Fail, Title: "The map " + name(mapName) + " has different options on different nodes, so its copies are not synchronized"}
	var sentences []string
	for option, nodes := range sorted(h.byOption) {
		sentences = append(sentences, subject(nodes, "holds", "hold")+" it "+option+".")
		if f.Nodes == nil || len(nodes) <= len(f.Nodes) { // the minority is probably wrong
			f.Nodes = nodes
		}
	}
	f.Why = strings.Join(sentences, " ")
	if len(h.byOption) == 1 {
		f.Why += h.conflict
	}
	f.Do = "Use the same --map option on all nodes and restart the changed agents, or use two names. To see the maps of " + name(f.Nodes[0]) + ", run this on its machine:"
	f.Command = command("parley map --agent %s", f.Nodes[0])
	return f
}

func optionOf(m status.Map) string {
	switch {
	case m.Owned:
		return "as an owned map"
	case m.Aged:
		return "with a maximum age"
	}
	return "without options"
}
