package shell

import (
	"fmt"
	"strings"
	"unicode"
)

// cmd.exe puts the value of %NAME% into a line before it parses that line, so a sender's text could become a command.
// No escape is safe everywhere, nor is !NAME!: a pipe, "call" and a batch file's arguments parse the result again.
// So a line does not run with a value that has syntax. This file is built on all systems, for its tests.
const (
	cmdSyntax     = `&|<>^"%!` // also between quotes, which a batch file may remove
	cmdDelimiters = `(),;=`    // like white space, these can end the condition of an "if"
)

// checkExpansions rejects a line that expands a variable of env whose value cmd.exe would not take as text.
func checkExpansions(line string, env []string) error {
	for _, e := range expansionsIn(line) {
		for _, variable := range env {
			name, value, _ := strings.Cut(variable, "=")
			if !strings.EqualFold(name, e.name) {
				continue
			}
			if err := e.check(value); err != nil {
				return err
			}
		}
	}
	return nil
}

// expansion is a place in a line at which cmd.exe may insert a variable.
type expansion struct {
	name        string
	quoted      bool
	beforeQuote bool
}

func (e expansion) check(value string) error {
	const problem = "the command was not run: %s contains %q, which cmd.exe would interpret as syntax; "
	for _, r := range value {
		switch {
		case strings.ContainsRune(cmdSyntax, r) || unicode.IsControl(r):
			return fmt.Errorf(problem+"let the program read the variable from its environment", e.name, r)
		case !e.quoted && (strings.ContainsRune(cmdDelimiters, r) || unicode.IsSpace(r)):
			return fmt.Errorf(problem+"put the variable in double quotes", e.name, r)
		}
	}
	// A program takes \" for text. The later quotes would then be inverted, and split another value into arguments.
	if backslashes := len(value) - len(strings.TrimRight(value, `\`)); e.beforeQuote && backslashes%2 == 1 {
		return fmt.Errorf("the command was not run: %s ends with a backslash, which would escape the quote after it; "+
			"let the program read the variable from its environment", e.name)
	}
	return nil
}

// expansionsIn takes each % and ! for the beginning of a name, since their pairing depends on which variables exist.
func expansionsIn(line string) (all []expansion) {
	quoted, escaped := false, false
	for i, r := range line {
		switch {
		case r == '"' && !escaped:
			quoted = !quoted
		case r == '%' || r == '!':
			rest := line[i+1:]
			if end := strings.IndexAny(rest, "%!:"); end > 0 {
				_, after, _ := strings.Cut(rest, string(r))
				beforeQuote := strings.HasPrefix(strings.TrimLeft(after, "%^"), `"`)
				all = append(all, expansion{strings.ReplaceAll(rest[:end], "^", ""), quoted, beforeQuote})
			}
		}
		escaped = r == '^' && !quoted && !escaped
	}
	return all
}
