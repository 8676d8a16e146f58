package shell

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// firstWord matches the program of a command line, quoted or bare, if cmd.exe takes it literally.
var firstWord = regexp.MustCompile(`^\s*(?:"([^"]+)"|([\w.:\\-]+))(?:\s|$)`)

// builtin matches a word that starts with a cmd.exe builtin, such as "echo." or "cd..". Wine's cmd.exe even treats
// "set-up" as a builtin.
var builtin = regexp.MustCompile(`(?i)^(assoc|break|call|cd|chdir|cls|color|copy|date|del|dir|dpath|echo|endlocal|erase|exit|` +
	`for|ftype|goto|if|keys|md|mkdir|mklink|more|move|path|pause|popd|prompt|pushd|rd|rem|ren|rename|rmdir|` +
	`set|setlocal|shift|start|time|title|type|ver|verify|vol)\b`)

// Check detects a missing program in a line that runs exactly one program. It cannot check the syntax, because
// cmd.exe has no way to do that without running the line.
func Check(_ context.Context, command string) error {
	program := missingProgram(command)
	if program == "" || !singleProgram.MatchString(command) {
		return nil
	}
	dir, _ := os.Getwd()
	return fmt.Errorf("%s does not exist and is not on the PATH; the working directory is %s", program, dir)
}

func lacksProgram(command string) bool { return missingProgram(command) != "" }

func missingProgram(command string) string {
	word := firstWord.FindStringSubmatch(command)
	if word == nil || strings.Contains(command, "%") { // cmd.exe expands variables before it splits a line into commands
		return ""
	}
	if os.Getenv("PATHEXT") == "" { // LookPath and cmd.exe need not agree on the default
		return ""
	}
	program := cmp.Or(word[1], word[2])
	if builtin.MatchString(program) {
		return ""
	}
	// NoDefaultCurrentDirectoryInExePath hides the working directory from LookPath, but not from Wine's cmd.exe.
	if !isAbsent(program) || filepath.Base(program) == program && !isAbsent(`.\`+program) {
		return ""
	}
	return program
}

// whyNotStarted returns an explanation if command failed because its program is missing. It returns nil if part of the
// command may have run. It ignores the exit code, because a program that did run can return any code.
func whyNotStarted(ctx context.Context, command string, failure error) error {
	if !errors.As(failure, new(*exec.ExitError)) {
		return nil
	}
	return Check(ctx, command)
}
