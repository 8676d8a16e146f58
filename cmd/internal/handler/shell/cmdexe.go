package shell

import (
	"fmt"
	"strings"
	"unicode"
)

// cmd.exe expands %NAME% before it parses a line, so text from a sender could become a command. Neither escaping nor
// !NAME! is safe everywhere, because pipes, "call" and batch file arguments parse the result again. Run therefore
// refuses a line that would expand a value containing syntax.
//
// This file is built on all systems so that its tests run everywhere.
const (
	cmdSyntax     = `&|<>^"%!` // unsafe even inside quotes, which a batch file may remove
	cmdDelimiters = `(),;=`    // like white space, these can end the condition of an "if"
)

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
	// Programs parse \" as a literal quote. That would invert all later quoting, and split another value into
	// arguments.
	if backslashes := len(value) - len(strings.TrimRight(value, `\`)); e.beforeQuote && backslashes%2 == 1 {
		return fmt.Errorf("the command was not run: %s ends with a backslash, which would escape the quote after it; "+
			"let the program read the variable from its environment", e.name)
	}
	return nil
}

// expansionsIn treats every % and ! as the start of a name, because how they pair up depends on which variables
// exist.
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
