package server

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"strings"
)

// Lengths of a token, in characters.
const (
	minToken = 16
	maxToken = 1024
)

// CheckToken validates a token. The error never contains it.
func CheckToken(token string) error {
	if n := len(token); n < minToken || n > maxToken {
		return fmt.Errorf("the token has %d characters and must have between %d and %d", n, minToken, maxToken)
	}
	if strings.ContainsFunc(token, func(r rune) bool { return !inToken(r) }) {
		return errors.New("the token has characters other than letters, digits and -._~+/=")
	}
	return nil
}

// inToken reports whether r may be in a bearer token (RFC 6750).
func inToken(r rune) bool {
	return 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("-._~+/=", r)
}

// secret is a token that can be compared and not printed.
type secret [sha256.Size]byte

func newSecret(token string) secret { return sha256.Sum256([]byte(token)) }

// is compares in constant time.
func (s secret) is(token string) bool {
	other := newSecret(token)
	return subtle.ConstantTimeCompare(s[:], other[:]) == 1
}

func (secret) String() string   { return "(secret)" }
func (secret) GoString() string { return "(secret)" }
