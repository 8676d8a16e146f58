package frame

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
)

// maxMember is how many bytes of an object member a skimmer keeps. It fits the longest ref, fully escaped.
const maxMember = 1 << 10

// skimmedFields are the fields that are needed to report a fault for a frame, and to find the start of the next one.
var skimmedFields = []string{"type", "ref", "seq", "acked", "error", fieldSize}

// skimmer extracts the skimmedFields from a line that exceeds a limit of the parser. It reads the line incrementally
// and keeps nothing else. It tracks brackets and strings, but checks no other syntax.
type skimmer struct {
	given map[string]json.RawMessage

	state    skimState
	depth    int
	inString bool
	escaped  bool
	member   []byte // the start of the current object member
}

type skimState int

const (
	skimBefore skimState = iota // before the opening brace
	skimInside
	skimAfter
	skimLost // the line is not an object, or one of the skimmedFields cannot be read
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
	case bytes.Contains(key, []byte(`\u00`)): // give up, because an escaped key might spell "size"
		s.state = skimLost
	case i >= 0:
		s.given[skimmedFields[i]] = append(s.given[skimmedFields[i]][:0], value...)
	}
	s.member = s.member[:0]
}

// reject takes the place of parse for a skimmed line. It sets the fields of f that could be read, and returns the fault
// why.
func (s *skimmer) reject(f *FromClient, why *api.Fault) (size int64, err error) {
	*f = FromClient{}
	if s.state != skimAfter {
		return noSize, BrokenError{why}
	}
	size, err = sizeIn(s.given)
	if err != nil {
		return noSize, err
	}
	// Leave unreadable fields zero, because the exceeded limit is the fault to report.
	_ = take(s.given, "ref", &f.Ref)
	_ = take(s.given, "type", &f.Type)
	_ = take(s.given, "seq", &f.Seq)
	_ = take(s.given, "acked", &f.Acked)
	if f.Type == TypeAnswer && take(s.given, "error", &f.Answer.Err) != nil { // an unreadable error must not look like a success
		f.Answer.Err = "its error is too long"
	}
	return size, why
}
