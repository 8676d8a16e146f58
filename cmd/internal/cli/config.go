package cli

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

	"github.com/BurntSushi/toml"
	"github.com/parley-mesh/parley/internal/boundedfile"
	"github.com/parley-mesh/parley/internal/nearest"
	"github.com/urfave/cli/v2"
)

// configFile maps the keys of a TOML file, "name", "verb.name" or "handler[1].name", to their values.
type configFile map[string][]string

func (f configFile) values(verb, flag string) ([]string, bool) {
	v, ok := f[configKey(verb, flag)]
	return v, ok
}

// readConfig reads a configuration file. A key that belongs to no flag is an error.
func readConfig(path string, app *cli.App) (configFile, error) {
	known := make(map[string]cli.Flag)
	for _, verb := range app.Commands {
		for _, f := range flagsOf(verb) {
			if name := f.Names()[0]; name != "config" && configurable(verb.Name, name) {
				known[configKey(verb.Name, name)] = f
			}
		}
	}
	for _, f := range handlerKeys() {
		known["handler."+f.Names()[0]] = f
	}
	file, err := readTOML(path, known)
	if err != nil {
		return nil, usage("configuration file %s: %v", path, err)
	}
	return file, nil
}

// readTOML reads values for the known flags, which are listed by key.
func readTOML(path string, known map[string]cli.Flag) (configFile, error) {
	b, err := boundedfile.Read(path, maxTOMLFile)
	if err != nil {
		return nil, err
	}
	doc, err := decodeText(b)
	if err != nil {
		return nil, err
	}
	raw, err := decodeTOML(doc)
	if err != nil {
		return nil, err
	}
	masked := raw
	if changed := maskRespeltNumbers(doc); changed != doc {
		masked, _ = decodeTOML(changed) // fails only at a date or key that is rejected below
	}
	file := make(configFile)
	for _, key := range slices.Sorted(maps.Keys(raw)) {
		name := handlerKey.ReplaceAllString(key, "handler.")
		if known[name] == nil {
			return nil, unknownKey(name, known)
		}
		if takesText(known[name]) && slices.ContainsFunc(masked[key], isNaN) {
			return nil, fmt.Errorf("%s is text, and TOML reads its value as a number; write it in quotes", key)
		}
		file[key] = nil
		for _, v := range raw[key] {
			switch v.(type) {
			case string, bool, int64, float64:
				file[key] = append(file[key], fmt.Sprint(v))
			default:
				return nil, fmt.Errorf("%s must be text in quotes, a number, true or false, or a list of these", key)
			}
		}
	}
	return file, nil
}

// decodeText returns the text of a file without its byte order mark.
func decodeText(b []byte) (string, error) {
	if bytes.IndexByte(b, 0) >= 0 {
		return "", errors.New("the file is binary or UTF-16; save it as UTF-8 text")
	}
	return strings.TrimPrefix(string(b), "\ufeff"), nil
}

// decodeTOML returns the values of a document by key. Underscores in a key count
// as dashes, and the table [agent] as the top level.
func decodeTOML(doc string) (map[string][]any, error) {
	if err := checkTOMLLimits(doc); err != nil {
		return nil, err
	}
	var top map[string]any
	if _, err := toml.Decode(doc, &top); err != nil {
		return nil, explainSyntax(err)
	}
	if err := numberHandlers(top); err != nil {
		return nil, err
	}
	flat := make(map[string][]any)
	for _, name := range slices.Sorted(maps.Keys(top)) {
		prefix := name + "."
		table, ok := top[name].(map[string]any)
		if !ok {
			prefix, table = "", map[string]any{name: top[name]}
		}
		for key, value := range table {
			key = strings.ReplaceAll(strings.TrimPrefix(prefix+key, "agent."), "_", "-")
			if _, twice := flat[key]; twice {
				return nil, fmt.Errorf("%s is set twice; remove one", quote(key))
			}
			if flat[key], ok = value.([]any); !ok {
				flat[key] = []any{value}
			}
		}
	}
	return flat, nil
}

func explainSyntax(err error) error {
	bad, ok := errors.AsType[toml.ParseError](err)
	if !ok {
		return err
	}
	cure := `a line reads key = "value", with text in quotes`
	switch {
	case strings.TrimPrefix(bad.LastKey, "agent.") == "key":
		bad.Message = "the gossip key cannot be read" // the parser would quote it
	case strings.Contains(bad.Message, "escape"), strings.Contains(bad.Message, "hexadecimal digits"):
		cure = `write a path with backslashes in single quotes: 'C:\parley'`
	case strings.Contains(bad.Message, "already"):
		cure = `several values are a list: ["a", "b"]`
	case strings.Contains(bad.Message, `\u00a0`):
		cure = "replace the no-break space by a plain one"
	case strings.Contains(bad.Message, "0x0d"):
		cure = "end the lines with LF or CRLF"
	case strings.Contains(bad.Message, "UTF-8"):
		cure = "save the file as UTF-8"
	}
	return fmt.Errorf("line %d: %s; %s", bad.Position.Line, bad.Message, cure)
}

func unknownKey(key string, known map[string]cli.Flag) error {
	keys := slices.Sorted(maps.Keys(known))
	hint := nearest.Hint(key, keys, `keys are the names of flags, see "parley help"`)
	table, name, _ := strings.Cut(key, ".")
	if key == "handler.timeout" { // before the first table it would pass, and limit no handler
		hint = `; the sender's --timeout limits a handler, and exec = "timeout 30 COMMAND" limits its command`
	} else if table == "handler" && slices.Contains([]string{"context", "agent", "json"}, name) {
		hint = sprintf("; %s is for the verbs that call an agent, and has no effect on a handler", name)
	} else if known[name] != nil {
		hint = sprintf("; write %s before the first table", name)
	} else if i := slices.IndexFunc(keys, func(k string) bool { return strings.HasSuffix(k, "."+key) && k != "handler."+key }); i >= 0 {
		hint = sprintf("; it belongs in the table of a verb, such as [%s]", strings.TrimSuffix(keys[i], "."+key))
	}
	return fmt.Errorf("there is no key %s%s", quote(key), hint)
}

var tomlToken = regexp.MustCompile(`[\w.+-]+`)

// maskRespeltNumbers replaces by nan each number that prints differently from how
// it is written, such as 1.10 or 0x10. The decoder does not keep a number's
// spelling; decoding the masked document shows which keys would lose theirs.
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

// takesText reports whether the spelling of the flag's value matters.
func takesText(f cli.Flag) bool {
	_, isString := f.(*cli.StringFlag)
	return (isString || isList(f)) && placeholder(f) != "TIME" && placeholder(f) != "PORT"
}
