// Package queries contains what all callers of a query share: the syntax of its target, and the tracking of its
// handlers. Package fanout schedules its requests.
package queries

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

const AllNodes = "*"

const MaxNames = 1000

// Target is the set of nodes that a query addresses. The zero value is the whole cluster.
type Target struct {
	Group string
	Names []string // distinct, in the order given
}

// ParseTarget parses [AllNodes], a group, or node names that are separated by commas or white space. An empty text is
// an error, so that an unset variable never selects the whole cluster.
func ParseTarget(text string) (Target, error) {
	switch {
	case text == AllNodes:
		return Target{}, nil
	case protocol.IsGroup(text):
		return Target{Group: text}, valid.Group(text)
	}
	var t Target
	for name := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		if name == AllNodes || protocol.IsGroup(name) {
			return Target{}, fmt.Errorf("%.70q cannot be combined with other targets", name)
		}
		if err := codec.ValidName(name); err != nil {
			return Target{}, err
		}
		if !slices.Contains(t.Names, name) {
			t.Names = append(t.Names, name)
		}
		if len(t.Names) > MaxNames {
			return Target{}, fmt.Errorf("it lists more than %d nodes; split the list, or use a group", MaxNames)
		}
	}
	if len(t.Names) == 0 {
		return Target{}, errors.New("it is empty")
	}
	return t, nil
}

// ErrAllDown means that a query ignores nodes that are down, and all addressed nodes are down.
var ErrAllDown = errors.New("all of its nodes have failed or left")

type Audience struct {
	Nodes     []string         // nodes to send to, in this order
	Unreached map[string]error // nodes to report as failed without sending
	Ignored   []string         // nodes that are down and omitted from the query, sorted
}
