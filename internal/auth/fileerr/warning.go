package fileerr

import (
	"bytes"
	"fmt"
)

// Warning is a mistake that does not prevent a file from loading. It has the fields of identity.Warning.
type Warning struct{ Problem, Detail string }

func (w Warning) String() string { return w.Problem + ": " + w.Detail }

// ParseLines parses a file, accepting a lone CR as a line ending. Otherwise a single comment would hide all following
// lines. Older releases treated a lone CR as a space, so a file that is valid only when read that way loads with a
// warning.
func ParseLines[T any](name string, text []byte, parse func([]byte) (T, error)) (T, []Warning, error) {
	unix := bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	parsed, err := parse(bytes.ReplaceAll(unix, []byte("\r"), []byte("\n")))
	if err == nil {
		return parsed, nil, nil
	}
	parsed, stillInvalid := parse(text)
	if stillInvalid != nil {
		return parsed, nil, err
	}
	return parsed, []Warning{{
		name + " uses CR alone as a line ending, so its lines are read as one line",
		fmt.Sprintf("use LF or CRLF line endings, and correct %v", err),
	}}, nil
}
