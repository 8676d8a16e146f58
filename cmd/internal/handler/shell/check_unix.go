//go:build unix

package shell

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"regexp"
	"strings"
)

// firstWord matches the program of a command line, if the shell takes it literally.
var firstWord = regexp.MustCompile(`^\s*(?:exec\s+)?([\w./][\w./+-]*)(?:\s*$|\s+[^\s(])`)

// Check finds a syntax error or a missing program without running the command.
func Check(ctx context.Context, command string) error {
	script := `sh -n -c "$LINE"`
	if word := firstWord.FindStringSubmatch(command); word != nil && strings.Contains(word[1], "/") {
		if err := checkProgram(word[1]); err != nil {
			return err
		}
	} else if word != nil {
		script = fmt.Sprintf(`command -v %s || { echo "%[1]s is not on the PATH" >&2; exit 127; }; %s`, word[1], script)
	}
	var stderr Tail
	err := Command{Line: script, Env: []string{"LINE=" + command}, Stderr: &stderr}.run(ctx)
	if ExitCode(err) > 0 && stderr.String() != "" {
		return errors.New(stderr.String())
	}
	return err
}

// lacksProgram reports whether the first word of command is not an executable file. It does not start a shell, so it
// also returns true for shell builtins.
func lacksProgram(command string) bool {
	word := firstWord.FindStringSubmatch(command)
	if word == nil {
		return false
	}
	if strings.Contains(word[1], "/") {
		return checkProgram(word[1]) != nil
	}
	_, err := exec.LookPath(word[1])
	return err != nil && !errors.Is(err, exec.ErrDot)
}

// whyNotStarted returns an explanation if command failed because its program is missing. It returns nil if part of the
// command may have run.
func whyNotStarted(ctx context.Context, command string, failure error) error {
	if !CannotExecute(failure) {
		return nil
	}
	missing := Check(ctx, command)
	if ctx.Err() != nil || errors.As(missing, new(*StartError)) { // the check itself failed
		return nil
	}
	return missing
}

func checkProgram(path string) error {
	switch _, err := exec.LookPath(path); {
	case errors.Is(err, fs.ErrNotExist):
		dir, _ := os.Getwd()
		return fmt.Errorf("%s does not exist; the working directory is %s", path, dir)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf(`%s is not executable; run "chmod +x %[1]s"`, path)
	case err != nil:
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return nil // a binary need not be readable
	}
	defer f.Close()
	head := make([]byte, 256)
	n, _ := f.Read(head)
	if line, _, _ := bytes.Cut(head[:n], []byte("\n")); bytes.HasPrefix(line, []byte("#!")) && bytes.HasSuffix(line, []byte("\r")) {
		return fmt.Errorf("%s has CRLF line endings, so its interpreter is not found; save it with LF line endings", path)
	}
	if interpreter := missingInterpreter(head[:n]); interpreter != "" {
		return fmt.Errorf("%s needs %s, which is not found; install it, or correct the script's first line", path, interpreter)
	}
	return nil
}

// shebang matches the first line of a script, and captures either the argument of env or the interpreter's path.
var shebang = regexp.MustCompile(`^#![ \t]*(?:/usr/bin/env[ \t]+(\w[\w.+-]*)[ \t]*|(/[\w./+-]+)(?:[ \t].*)?)\n`)

func missingInterpreter(head []byte) string {
	match := shebang.FindStringSubmatch(string(head))
	if match == nil {
		return ""
	}
	interpreter := cmp.Or(match[1], match[2])
	if !isAbsent(interpreter) {
		return ""
	}
	return interpreter
}
