package server

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
)

// Lengths of a token, in characters.
const (
	minToken = 16
	maxToken = 1024
)

type Tokens map[secret]rights.Rights

// ParseTokens parses a token file. The format is that of a policy with tokens instead of senders: each line has a
// token and one of its scopes. A token without a scope has all rights of a program, and may not appear on any other
// line. Deleting a line therefore never widens a token's rights.
//
// It ignores what editors, secret stores and env files add around a token: a byte order mark, white space and quotes.
// Lines may end with LF, CRLF or CR.
//
// The warnings list up to 16 lines whose token has all rights and does not look random. Warnings and errors never
// contain a token.
//
// If lines are invalid, ParseTokens returns the first error together with the tokens of the other lines, which are
// suitable only for [HTTPServer.RestrictTokens].
func ParseTokens(text string) (_ Tokens, warnings []string, firstErr error) {
	scopes := make(map[secret][]rights.Scope)
	number := 0
	for line := range strings.Lines(toLF.Replace(strings.TrimPrefix(text, "\uFEFF"))) {
		number++
		unscoped, err := addTokenLine(scopes, line)
		if err != nil && firstErr == nil {
			firstErr = fmt.Errorf("line %d: %w", number, err)
		}
		if unscoped != "" && !looksRandom(unscoped) && len(warnings) < maxTokenWarnings {
			warnings = append(warnings, fmt.Sprintf(guessableToken, number))
		}
	}
	if len(scopes) == 0 && firstErr == nil {
		return nil, nil, errors.New("no token found; " + adviseKeygen)
	}
	tokens := make(Tokens)
	for s, own := range scopes {
		if own == nil {
			tokens[s] = rights.Program
		} else if len(own) > 0 {
			tokens[s] = rights.Scoped(own...)
		}
	}
	return tokens, warnings, firstErr
}

var toLF = strings.NewReplacer("\r\n", "\n", "\r", "\n")

const (
	adviseKeygen   = `create a valid one with "parley keygen"`
	guessableToken = "line %d is a full-access token that does not look random; " +
		`if the line is a heading, start it with #, and otherwise replace the token with one from "parley keygen"`

	maxTokenWarnings = 16
)

// addTokenLine adds a line to scopes. For a token without a scope, it stores nil and returns the token.
func addTokenLine(scopes map[secret][]rights.Scope, line string) (unscoped string, _ error) {
	words := strings.Fields(line)
	if comment := slices.IndexFunc(words, func(word string) bool { return word[0] == '#' }); comment >= 0 {
		words = words[:comment]
	}
	if len(words) == 0 {
		return "", nil
	}
	token := strings.Trim(words[0], `"'`)
	if err := checkToken(token); err != nil {
		return "", fmt.Errorf("%w; each line must begin with a token, so %s", err, adviseKeygen)
	}
	s, isAlone := newSecret(token), len(words) == 1
	earlier, isKnown := scopes[s]
	if !isAlone && earlier == nil {
		scopes[s] = []rights.Scope{} // even an invalid scope shows that the token must not have full access
	}
	if isKnown && (isAlone || earlier == nil) {
		return "", errors.New("the token appears on several lines, and a line without a scope would give it full access; remove that line")
	}
	if isAlone {
		scopes[s] = nil
		return token, nil
	}
	scope, err := rights.ParseScope(strings.Join(words[1:], " "))
	if err != nil {
		return "", err
	}
	scopes[s] = append(scopes[s], scope)
	return "", nil
}

// checkToken never includes the token in its error.
func checkToken(token string) error {
	if n := len(token); n < minToken || n > maxToken {
		return fmt.Errorf("the token has %d characters and must have between %d and %d", n, minToken, maxToken)
	}
	if strings.ContainsFunc(token, func(r rune) bool { return !inToken(r) }) {
		return errors.New("the token contains characters other than letters, digits and -._~+/=")
	}
	return nil
}

// inToken reports whether r may be in a bearer token (RFC 6750).
func inToken(r rune) bool {
	return 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("-._~+/=", r)
}

// A secret is the hash of a token. It can be compared, but not printed.
type secret [sha256.Size]byte

func newSecret(token string) secret { return sha256.Sum256([]byte(token)) }

func (s secret) is(token string) bool {
	other := newSecret(token)
	return subtle.ConstantTimeCompare(s[:], other[:]) == 1
}

func (secret) String() string   { return "(secret)" }
func (secret) GoString() string { return "(secret)" }
