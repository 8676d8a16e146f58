package status

import "slices"

// Map describes a shared map that an agent has open.
type Map struct {
	Name     string `json:"name"`
	Owned    bool   `json:"owned,omitempty"`
	Aged     bool   `json:"aged,omitempty"`     // whether the map has a maximum age
	Conflict string `json:"conflict,omitempty"` // why the map cannot sync with a node that uses different options

	// WriteError is why the latest changes have not been persisted. In a report, it appears in Stores.
	WriteError string `json:"-"`
}

func (r *Reporter) allMaps() []Map {
	r.mu.Lock()
	list := r.listMaps
	r.mu.Unlock()
	if list == nil {
		return nil
	}
	return list()
}

func (r *Reporter) maps() []Map {
	var conflicting, others []Map
	for _, m := range r.allMaps() {
		if m.Conflict == "" {
			others = append(others, m)
			continue
		}
		m.Conflict = excerpt(m.Conflict)
		conflicting = append(conflicting, m)
	}
	return first(maxList, slices.Concat(conflicting, others))
}
