package command

import (
	"fmt"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

type configFile struct {
	values keyValues              // by "name" or "command.name"
	tables map[string][]keyValues // the arrays of tables, by name
	typed  map[string]string      // each array's name as spelled in the file
}

type keyValues map[string]keyValue

type keyValue struct {
	label  string // the key as spelled in the file, including its table
	values []string
}

// Table describes an array of tables in the configuration file, such as [[handler]].
type Table struct {
	Name string

	// Keys returns a new struct whose flags are the keys of one table.
	Keys func() FlagSet

	// Advice returns a hint for an unknown key, or "". It may be nil.
	Advice func(key string) string

	// Guesses are likely wrong keys, such as "events.exec", for which the error suggests this table.
	Guesses []string
}

// TableLabel returns how error messages refer to the [[name]] table at index i, such as handler[1] for index 0. It uses
// the file's spelling of name.
func (c *Invocation) TableLabel(name string, i int) string { return tableLabel(c.file.typed[name], i) }

func tableLabel(typed string, i int) string { return fmt.Sprintf("%s[%d]", typed, i+1) }

// Tables returns a T for each [[name]] table in the configuration file. name must be listed in [Program.Tables].
// Environment variables and global keys do not apply to these tables.
func Tables[T any, P interface {
	*T
	FlagSet
}](c *Invocation, name string) ([]*T, error) {
	var all []*T
	for _, table := range c.file.tables[name] {
		one := new(T)
		for _, f := range flagsOf(P(one)).all {
			v, ok := table[f.name]
			if !ok {
				continue
			}
			if err := f.set(v.values, FromFile); err != nil {
				return nil, Usage("configuration file %s: %s: %v", c.ConfigPath, v.label, err)
			}
		}
		all = append(all, one)
	}
	return all, nil
}

// CheckConfig validates the configuration file's values for all commands, not only the current one.
func (c *Invocation) CheckConfig() error {
	for _, command := range withSubcommands(c.program.Commands...) {
		for _, f := range flagsOf(command.Options()).all {
			v := c.file.values[f.key(command.table())]
			if err := f.set(v.values, FromFile); err != nil {
				return Usage("configuration file %s: %s: %v", c.ConfigPath, v.label, err)
			}
		}
	}
	return nil
}

type schema struct {
	keys   map[string]*flag // a key of a [[table]] is listed as "table.key"
	tables []Table
}

func (p *Program) readConfig(path string) (configFile, error) {
	s := schema{keys: make(map[string]*flag), tables: p.Tables}
	for _, c := range withSubcommands(p.Commands...) {
		for _, f := range c.flags {
			if f.name != configFlag && !f.commandLineOnly {
				s.keys[f.key(c.table())] = f
			}
		}
	}
	for _, t := range p.Tables {
		for _, f := range flagsOf(t.Keys()).all {
			s.keys[t.Name+"."+f.name] = f
		}
	}
	file, err := s.read(path)
	if err != nil {
		return file, Usage("configuration file %s: %v", path, err)
	}
	return file, nil
}

func (s schema) read(path string) (configFile, error) {
	b, err := fsutil.Read(path, maxTOMLFile)
	if err != nil {
		return configFile{}, err
	}
	text, err := DecodeText(b)
	if err != nil {
		return configFile{}, err
	}
	// The TOML decoder would keep the CR in a multi-line string, where a shell reads it as part of a word.
	text = windowsLineEnding.ReplaceAllString(text, "\n")
	doc, err := s.decode(text)
	if err != nil {
		return configFile{}, err
	}
	masked := doc
	if changed := maskRespeltNumbers(text); changed != text {
		masked, _ = s.decode(changed) // fails only at a date or key that is rejected below
	}
	file := configFile{tables: make(map[string][]keyValues), typed: doc.typed}
	file.values, err = s.texts(doc.top, masked.top, "", "")
	if err != nil {
		return configFile{}, err
	}
	for _, t := range s.tables {
		for i, table := range doc.tables[t.Name] {
			var maskedTable rawValues
			if i < len(masked.tables[t.Name]) {
				maskedTable = masked.tables[t.Name][i]
			}
			values, err := s.texts(table, maskedTable, doc.typed[t.Name]+".", tableLabel(doc.typed[t.Name], i)+".")
			if err != nil {
				return configFile{}, err
			}
			file.tables[t.Name] = append(file.tables[t.Name], values)
		}
	}
	return file, nil
}

// texts validates the keys of one table and returns their values as text. masked is the same table after
// maskRespeltNumbers. Within an array of tables, prefix is like "handler." and label is like "handler[1].".
func (s schema) texts(raw, masked rawValues, prefix, label string) (keyValues, error) {
	all := make(keyValues)
	for _, key := range slices.Sorted(maps.Keys(raw)) {
		typed := raw[key].typed
		f := s.keys[canonicalKey(prefix)+key]
		if f == nil {
			return nil, fmt.Errorf("unknown key %q%s", prefix+typed, s.keyHint(canonicalKey(prefix)+key))
		}
		if f.takesText() && slices.ContainsFunc(masked[key].list, isNaN) {
			return nil, fmt.Errorf("%s must be a string, but TOML reads its value as a number; put it in quotes", label+typed)
		}
		var values []string
		for _, v := range raw[key].list {
			switch v.(type) {
			case string, bool, int64, float64:
				values = append(values, fmt.Sprint(v))
			default:
				return nil, fmt.Errorf("%s must be a quoted string, a number, true or false, or a list of these", label+typed)
			}
		}
		all[key] = keyValue{label + typed, values}
	}
	return all, nil
}

// takesText reports whether the flag takes text, which must keep its spelling even if it looks like a number.
func (f *flag) takesText() bool {
	_, isString := f.field.(*string)
	return (isString || f.isList()) && f.placeholder() != "TIME" && f.placeholder() != "PORT"
}
