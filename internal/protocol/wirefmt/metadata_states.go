package wirefmt

import (
	"encoding/base64"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

const statesTag = "parley/states"

// minStatesFilter is the minimum filter size in bytes, which suits up to four names.
const minStatesFilter = 8

// SetStates sets States from the names of the shared states. The filter uses two bytes per name, up to 32
// bytes. It shrinks if necessary to keep the encoding of m within room bytes, but always uses at least 8
// bytes.
func (m *Metadata) SetStates(names []string, room int) {
	const overhead = 1 + len(statesTag) + 2 + len(filterVersion) + 2 // encoded size of the tag without the filter
	m.States = ""
	if len(names) == 0 {
		return
	}
	without, _ := m.Append(nil) // any error recurs when the caller calls Append
	size := min(2*len(names), maxFilter, base64.RawURLEncoding.DecodedLen(room-len(without)-overhead))
	services := make([]Service, len(names))
	for i, name := range names {
		services[i].Name = name
	}
	m.States = newServiceFilter(slices.Values(services), max(size, minStatesFilter))
}

func (m *Metadata) putStates(tags map[string]string) error {
	if value, taken := tags[statesTag]; parseFilter(value) != "" || taken && m.States != "" {
		return &codec.NameError{What: "tag", Value: statesTag + "=" + value, Reason: "uses a key that Parley reserves", Allowed: "any other key"}
	}
	if m.States == "" {
		return nil
	}
	value := m.States.tagValue()
	if len(value) > valid.MaxTagValue {
		return &codec.LimitError{What: "filter of shared states", Size: len(value), Limit: valid.MaxTagValue}
	}
	tags[statesTag] = value
	return nil
}

func (m *Metadata) takeStates() {
	m.States = parseFilter(m.Tags[statesTag])
	if m.States != "" {
		delete(m.Tags, statesTag)
	}
}
