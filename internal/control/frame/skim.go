package frame

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
)

// maxMember bounds the text of a member that a skimmer keeps, in bytes. It holds the longest ref in escapes.
const maxMember = 1 << 10

// skimmedFields are what a fault for a frame needs, and what tells where the next frame begins.
var skimmedFields = []string{"type", "ref", "seq", "acked", "error", fieldSize}

// skimmer finds the skimmedFields of a line that is beyond a limit of the parser. It takes the line in pieces and
// keeps nothing else of it. It follows brackets and strings, and checks no other syntax.
type skimmer struct {
	given map[string]json.RawMessage

	state    skimState
	depth    int
	inString bool
	escaped  bool
	member   []byte // the beginning of the present one
}

type skimState int

const (
	skimBefore skimState = iota // the object
	skimInside
	skimAfter
	skimLost // the line is no object, or one of its skimmedFields cannot be read
)

func (s *skimmer) write(piece []byte) {
	for _, c := range piece {
		switch {
		case s.state == skimInside:
			s.takeInside(c)
		case c == ' ', c == '\t', c == '\r', c == '\n':
		case s.state == skimBefore && c == '{':
			s.state, s.given = skimInside, make(map[string]json.RawMessage)
		default:
			s.state = skimLost
			return
		}
	}
}

func (s *skimmer) takeInside(c byte) {
	switch {
	case s.escaped:
		s.escaped = false
	case s.inString:
		s.escaped, s.inString = c == '\\', c != '"'
	case c == '"':
		s.inString = true
	case c == ' ', c == '\t', c == '\r', c == '\n':
		return
	case s.depth == 0 && c == ',':
		s.endMember()
		return
	case s.depth == 0 && c == '}':
		s.state = skimAfter
		s.endMember()
		return
	case c == '{', c == '[':
		s.depth++
	case c == '}', c == ']':
		s.depth--
	}
	if len(s.member) < maxMember {
		s.member = append(s.member, c)
	}
}

func (s *skimmer) endMember() {
	key, value, _ := bytes.Cut(s.member, []byte{':'})
	name := bytes.Trim(key, `"`)
	i := slices.IndexFunc(skimmedFields, func(field string) bool { return field == string(name) })
	switch {
	case bytes.Contains(key, []byte(`\u00`)): // it may spell "size"
		s.state = skimLost
	case i >= 0:
		s.given[skimmedFields[i]] = append(s.given[skimmedFields[i]][:0], value...)
	}
	s.member = s.member[:0]
}

// reject is parse for the line that s was given. It sets the fields of f that were readable, and returns why.
func (s *skimmer) reject(f *FromClient, why *api.Fault) (size int64, err error) {
	*f = FromClient{}
	if s.state != skimAfter {
		return noSize, BrokenError{why}
	}
	size, err = sizeIn(s.given)
	if err != nil {
		return noSize, err
	}
	// A field that cannot be read stays zero: the limit is the fault to report.
	_ = take(s.given, "ref", &f.Ref)
	_ = take(s.given, "type", &f.Type)
	_ = take(s.given, "seq", &f.Seq)
	_ = take(s.given, "acked", &f.Acked)
	if f.Type == TypeAnswer && take(s.given, "error", &f.Answer.Err) != nil { // it must not pass for a success
		f.Answer.Err = "its error is too long"
	}
	return size, why
}
