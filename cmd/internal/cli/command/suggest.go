package command

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/text/suggest"
)

// This file chooses the spelling suggestions for unknown commands, flags and keys. It never suggests a dangerous one.

func commandHint(word string, commands []*Command, folded map[string]*Command, otherwise string) string {
	var safe []string
	for _, c := range commands {
		if !c.Dangerous {
			safe = append(safe, c.Name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(folded)) {
		if !folded[name].Dangerous {
			safe = append(safe, name)
		}
	}
	return suggest.Hint(word, safe, otherwise)
}

func similarFlag(prefix, name string, known map[string]*flag) string {
	var safe []string
	for _, candidate := range slices.Sorted(maps.Keys(known)) {
		f := known[candidate]
		if f.dangerous || len(candidate) == 1 {
			continue
		}
		if slices.Contains(f.guesses, name) {
			return prefix + candidate
		}
		safe = append(safe, prefix+candidate)
	}
	return suggest.Word(prefix+name, safe)
}

func (e unknownFlag) meansJSON() bool {
	return strings.EqualFold(e.value, "json") && slices.Contains([]string{"format", "f", "output", "out", "o", "output-format"}, e.name)
}

// keyHint returns the hint to append to an unknown-key error. key is in canonical form.
func (s schema) keyHint(key string) string {
	table, name, _ := strings.Cut(key, ".")
	for _, t := range s.tables {
		if slices.Contains(t.Guesses, key) {
			return fmt.Sprintf("; did you mean the table [[%s]]?", t.Name)
		}
		if t.Name == table && t.Advice != nil && t.Advice(name) != "" {
			return "; " + t.Advice(name)
		}
	}
	if f := s.keys[name]; f != nil && !f.dangerous {
		return fmt.Sprintf("; put %s before the first table", name)
	}
	for _, known := range slices.Sorted(maps.Keys(s.keys)) {
		owner, ok := strings.CutSuffix(known, "."+key)
		if ok && !s.keys[known].dangerous && !slices.ContainsFunc(s.tables, func(t Table) bool { return t.Name == owner }) {
			return fmt.Sprintf("; it belongs in the table of a command, such as [%s]", owner)
		}
	}
	return suggest.Offer(s.similarKey(key), `keys have the names of flags, see "parley help config"`)
}

// similarKey returns the key that the user probably meant, or "". In a known table it compares only the names
// within the table, because a long common prefix would make any two of them look similar.
func (s schema) similarKey(key string) string {
	table, name, _ := strings.Cut(key, ".")
	inTable := make(map[string]*flag)
	for known, f := range s.keys {
		if rest, ok := strings.CutPrefix(known, table+"."); ok {
			inTable[rest] = f
		}
	}
	if len(inTable) == 0 {
		return similarFlag("", key, s.keys)
	}
	if similar := similarFlag("", name, inTable); similar != "" {
		return table + "." + similar
	}
	return ""
}

// soundsDangerous matches the names and descriptions that [Program.Check] requires to be marked Dangerous.
var soundsDangerous = regexp.MustCompile(`^(force|yes|insecure|unsafe|forget|remove|delete|drop|discard|purge|reset|replace|overwrite|revoke|dismiss|cancel|leave)\b`)
