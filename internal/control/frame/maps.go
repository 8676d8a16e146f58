package frame

import "bytes"

// Types of a [FromClient] about maps.
const (
	TypeMaps      = "maps"
	TypeMapGet    = "map_get"
	TypeMapSet    = "map_set"
	TypeMapDelete = "map_delete"
	TypeMapList   = "map_list"
	TypeMapWatch  = "map_watch"
	TypeMapHold   = "map_hold"
)

// Types of a [FromAgent] for a list or watch.
const (
	TypeEntry = "entry"
	TypeReady = "ready"
)

// MapFields are the fields of a [FromClient] that addresses one map. Such a frame also uses Timeout and Wait, and
// Body for the value.
type MapFields struct {
	Name    string
	Key     *string // nil if absent, since a key may be empty
	Prefix  string
	Default bool
	Again   bool // the watch continues an earlier one
}

// AppendValue appends f with a map value or job result as its body. If value is nil, the frame has no body.
func (f *FromAgent) AppendValue(b, value []byte, raw bool) []byte {
	switch {
	case value == nil:
		return f.Append(b)
	case raw:
		return endWithRaw(f.appendOpen(b), value)
	}
	return end(appendBody(f.appendOpen(b), value))
}

func (f *FromAgent) ValuePieces(value []byte, raw bool) Pieces {
	return newPieces(f.appendOpen(nil), value, raw, "}\n")
}

func (f *FromAgent) appendOpen(b []byte) []byte {
	return bytes.TrimSuffix(appendJSON(b, f), []byte("}"))
}
