package command

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/BurntSushi/toml"
)

// DecodeText returns the text of a file without its byte order mark.
func DecodeText(b []byte) (string, error) {
	if bytes.IndexByte(b, 0) >= 0 {
		return "", errors.New("the file is binary or UTF-16; save it as UTF-8 text")
	}
	return strings.TrimPrefix(string(b), "\ufeff"), nil
}

// windowsLineEnding also matches the CR CR LF of a file that was converted twice.
var windowsLineEnding = regexp.MustCompile(`\r+\n`)

func canonicalKey(typed string) string { return strings.ReplaceAll(typed, "_", "-") }

type rawValues map[string]rawValue

type rawValue struct {
	typed string // the key as spelled in the file
	list  []any  // a single value is a list of one
}

type document struct {
	top    rawValues // by "name" or "table.name"
	tables map[string][]rawValues
	typed  map[string]string // each array's name as spelled in the file
}

// decode decodes text. The table [agent] counts as the top level.
func (s schema) decode(text string) (document, error) {
	if err := checkTOMLLimits(text); err != nil {
		return document{}, err
	}
	var top map[string]any
	if _, err := toml.Decode(text, &top); err != nil {
		return document{}, explainSyntax(text, err)
	}
	doc := document{top: make(rawValues), tables: make(map[string][]rawValues), typed: make(map[string]string)}
	for _, t := range s.tables {
		if err := doc.takeTables(top, t.Name); err != nil {
			return document{}, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(top)) {
		prefix := name + "."
		table, ok := top[name].(map[string]any)
		if !ok {
			prefix, table = "", map[string]any{name: top[name]}
		}
		if err := doc.top.add("", prefix, table); err != nil {
			return document{}, err
		}
	}
	return doc, nil
}

func (doc document) takeTables(top map[string]any, name string) error {
	for _, typed := range slices.Sorted(maps.Keys(top)) {
		key := canonicalKey(typed)
		if key != name && key != name+"s" {
			continue
		}
		tables, ok := top[typed].([]map[string]any)
		if !ok || key != name {
			return fmt.Errorf("%q: each %s must begin with the line [[%[2]s]], in double brackets", typed, name)
		}
		if other := doc.typed[name]; other != "" { // TOML reads them as two arrays, which have no common order
			return fmt.Errorf("the file has both [[%s]] and [[%s]]; use one spelling for all of these tables", other, typed)
		}
		doc.typed[name] = typed
		delete(top, typed)
		for i, table := range tables {
			values := make(rawValues)
			if err := values.add(tableLabel(typed, i)+".", "", table); err != nil {
				return err
			}
			doc.tables[name] = append(doc.tables[name], values)
		}
	}
	return nil
}

// add adds the keys of table, each with prefix. Errors put label before a key.
func (r rawValues) add(label, prefix string, table map[string]any) error {
	for _, name := range slices.Sorted(maps.Keys(table)) {
		typed := prefix + name
		key := canonicalKey(typed)
		if label == "" {
			key = strings.TrimPrefix(key, "agent.")
		}
		if other, twice := r[key]; twice {
			return fmt.Errorf("a key is set twice, as %q and %q; remove one", label+other.typed, label+typed)
		}
		list, ok := table[name].([]any)
		if !ok {
			list = []any{table[name]}
		}
		r[key] = rawValue{typed, list}
	}
	return nil
}

func explainSyntax(text string, err error) error {
	bad, ok := errors.AsType[toml.ParseError](err)
	if !ok {
		return err
	}
	if strings.TrimPrefix(bad.LastKey, "agent.") == "key" {
		bad.Message = "cannot read the gossip key" // the parser would quote it
	}
	lines := strings.Split(text, "\n")
	at := min(max(bad.Position.Line, 1), len(lines)) - 1
	return fmt.Errorf("line %d: %s; %s", bad.Position.Line, bad.Message, adviceForLine(lines[at], lines[:at]))
}

// windowsPath matches a value in double quotes with a backslash that escapes no quote.
var windowsPath = regexp.MustCompile(`=[^'"]*"[^"]*\\[^"]`)

func adviceForLine(line string, before []string) string {
	switch {
	case !utf8.ValidString(line):
		return "save the file as UTF-8"
	case strings.Contains(line, "\r"):
		return "use LF or CRLF line endings"
	case strings.Contains(line, "\u00a0"):
		return "replace the no-break space with a plain space"
	case repeatsKey(line, before):
		return `write several values as a list: ["a", "b"]`
	case windowsPath.MatchString(line):
		return `put a path with backslashes in single quotes: 'C:\parley'`
	}
	return `write each line as key = "value", with strings in quotes`
}

func repeatsKey(line string, before []string) bool {
	key, _, assigns := strings.Cut(line, "=")
	for _, earlier := range slices.Backward(before) {
		if strings.HasPrefix(strings.TrimSpace(earlier), "[") {
			break
		}
		if other, _, _ := strings.Cut(earlier, "="); assigns && strings.TrimSpace(other) == strings.TrimSpace(key) {
			return true
		}
	}
	return false
}

var tomlToken = regexp.MustCompile(`[\w.+-]+`)

// maskRespeltNumbers replaces numbers such as 1.10 or 0x10, whose spelling the decoder would lose, with nan. Decoding
// the masked document then reveals which keys are affected.
func maskRespeltNumbers(doc string) string {
	return tomlToken.ReplaceAllStringFunc(doc, func(token string) string {
		var number any
		var err error
		if number, err = strconv.ParseInt(token, 0, 64); err != nil {
			number, err = strconv.ParseFloat(token, 64)
		}
		if err == nil && fmt.Sprint(number) != token {
			return "nan"
		}
		return token
	})
}

func isNaN(v any) bool {
	f, ok := v.(float64)
	return ok && math.IsNaN(f)
}
