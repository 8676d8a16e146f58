package command

import (
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// maxTOMLFile limits the size of a configuration or context file. docs/reference/limits.md lists it.
const maxTOMLFile = 1 * fsutil.MiB

// Package toml copies the whole path of a key for each of its parts, and recurses into arrays.
// These limits keep its time and memory linear.
const (
	maxTOMLDepth = 8      // combined nesting of tables, dotted keys and arrays
	maxTOMLPath  = 256    // bytes in a key, including the names of its tables
	maxTOMLKeys  = 10_000 // keys, tables and arrays
)

// tomlPath measures the key path from the top of a document to a value.
type tomlPath struct{ depth, bytes int }

func (p tomlPath) plus(q tomlPath) tomlPath { return tomlPath{p.depth + q.depth, p.bytes + q.bytes} }

// checkTOMLLimits returns an error if doc exceeds a limit. It does not validate the syntax.
func checkTOMLLimits(doc string) error {
	var (
		table    tomlPath   // path of the last [header]
		open     []tomlPath // paths of the unclosed arrays and inline tables
		value    tomlPath   // path of the next value
		word     tomlPath   // the dots and bytes since the last delimiter
		inHeader bool
		assigned bool // the line's = has been seen
		keys     int
	)
	for i := 0; i < len(doc); i++ {
		outer := table
		if len(open) > 0 {
			outer = open[len(open)-1]
		}
		switch c := doc[i]; c {
		case ' ', '\t':
			continue
		case '#':
			comment, _, _ := strings.Cut(doc[i:], "\n")
			i += len(comment) - 1
			continue
		case '"', '\'':
			n := tomlStringLength(doc[i:])
			word.bytes += n
			i += n - 1
			continue
		case '\n':
			assigned = len(open) > 0
		case ',':
			value = outer
		case '=':
			value = outer.plus(word).plus(tomlPath{depth: 1})
			assigned = true
			keys++
		case '[', '{':
			if c == '[' && !assigned {
				inHeader = true
				break
			}
			value.depth++
			open = append(open, value)
			keys++
		case ']', '}':
			if inHeader {
				table = word.plus(tomlPath{depth: 1})
				value = table
				inHeader = false
				keys++
			} else if len(open) > 0 {
				open = open[:len(open)-1]
			}
		case '.':
			word.depth++
			fallthrough
		default:
			word.bytes++
			continue
		}
		word = tomlPath{}
		if problem := tomlExcess(value, max(len(open), value.depth), keys); problem != "" {
			return fmt.Errorf("line %d: %s", 1+strings.Count(doc[:i], "\n"), problem)
		}
	}
	return nil
}

func tomlExcess(value tomlPath, depth, keys int) string {
	switch {
	case depth > maxTOMLDepth:
		return fmt.Sprintf("keys, tables and lists are nested more than %d deep; write each setting as key = value, at the top level or in one table", maxTOMLDepth)
	case value.bytes > maxTOMLPath:
		return fmt.Sprintf(`a key and its table name are longer than %d bytes; keys have the names of flags, see "parley help config"`, maxTOMLPath)
	case keys > maxTOMLKeys:
		return fmt.Sprintf("the file has more than %d keys, tables and lists", maxTOMLKeys)
	}
	return ""
}

// tomlStringLength returns the length of the string at the start of s, with its quotes.
func tomlStringLength(s string) int {
	end := s[:1]
	if strings.HasPrefix(s, `"""`) || strings.HasPrefix(s, `'''`) {
		end = s[:3]
	}
	for i := len(end); i < len(s); i++ {
		switch {
		case s[i] == '\\' && s[0] == '"':
			i++
		case s[i] == '\n' && len(end) == 1: // unterminated
			return i
		case strings.HasPrefix(s[i:], end) && len(end) == 1:
			return i + 1
		case strings.HasPrefix(s[i:], end): // the text itself may end with quotes
			return len(s) - len(strings.TrimLeft(s[i:], s[:1]))
		}
	}
	return len(s)
}
