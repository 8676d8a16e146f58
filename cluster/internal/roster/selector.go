package roster

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Matches reports whether s selects r. It uses only the signed metadata, so that a leaf and its home agree on the
// result. The metadata summarizes some services and states in filters, so false positives are possible.
func (r *Record) Matches(s wire.Selector) bool {
	switch s.Kind {
	case wire.SelectAll:
		return true
	case wire.SelectName:
		return r.Name == s.Text
	case wire.SelectService:
		return r.Services[s.Text] != "" || r.Revision > 0 && r.Filter.MayHave(s.Text)
	case wire.SelectTag:
		key, value, _ := strings.Cut(s.Text, "=")
		has, ok := r.Tags[key]
		return ok && has == value
	case wire.SelectState:
		return r.States != "" && r.States.MayHave(s.Text)
	}
	return false
}

func AnyMatches(records []*Record, s wire.Selector) bool {
	return slices.ContainsFunc(records, func(r *Record) bool { return r.Matches(s) })
}

func AnyIsMember(records []*Record) bool {
	return slices.ContainsFunc(records, func(r *Record) bool { return !r.Leaf })
}
