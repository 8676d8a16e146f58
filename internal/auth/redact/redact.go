// Package redact keeps invitations out of logs and errors. An invitation is a secret that admits a node to a cluster.
package redact

import (
	"io"
	"regexp"
	"strings"
)

// invitation matches an invitation, even if it contains escaped line breaks.
var invitation = regexp.MustCompile(`(?i)parley1\+([\w=-]|\\+[rnt][ >]*)+`)

// longWord matches a word that is too long to be a label in a host name.
var longWord = regexp.MustCompile(`[\w-]{64,}`)

func Invitations(text string) string {
	if !HasInvitation(text) {
		return text
	}
	return invitation.ReplaceAllString(text, "(an invitation)")
}

func CountInvitations(text string) int { return len(invitation.FindAllStringIndex(text, -1)) }

// HasInvitation reports whether text contains an invitation's prefix. The text may be UTF-16, as the output of a
// Windows program can be.
func HasInvitation(text string) bool {
	return strings.Contains(strings.ToLower(strings.ReplaceAll(text, "\x00", "")), "parley1+")
}

// HasLongWord reports whether text may contain an invitation that is encoded or has lost its prefix. No valid host name
// has such a word.
func HasLongWord(text string) bool { return longWord.MatchString(text) }

func LongWords(text string) string { return longWord.ReplaceAllString(text, "(possibly a secret)") }

// Writer returns a writer for a log that applies [Invitations] to each write. Each write must be a whole record,
// as those of package slog are.
func Writer(w io.Writer) io.Writer { return writer{w} }

type writer struct{ out io.Writer }

func (w writer) Write(record []byte) (int, error) {
	if _, err := io.WriteString(w.out, Invitations(string(record))); err != nil {
		return 0, err
	}
	return len(record), nil
}

// IsSecretSetting reports whether a setting, identified by its environment variable, holds a key, a token or a
// password. Such a value is neither accepted on the command line nor passed to child processes.
func IsSecretSetting(variable, value string) bool {
	switch strings.ToUpper(variable) { // Windows ignores case
	case "PARLEY_KEY", "PARLEY_HTTP_TOKEN":
		return value != ""
	case "PARLEY_PROXY":
		return strings.Contains(value, "@")
	}
	return false
}
