package command

import (
	"regexp"

	"github.com/parley-mesh/parley/internal/auth/redact"
)

// These match a password with the text on either side. A proxy that is given in the wrong place has one.
var (
	passwordInURL         = regexp.MustCompile(`(://[^\s:/]*:)[^\s/]+(@)`)
	passwordBeforeAddress = regexp.MustCompile(`(\w:)[^\s/]\S*(@[\w.:\[\]-]+:\d)`)
)

// Redact returns the text of an error without the invitations in it, and without the passwords of addresses.
func Redact(text string) string {
	text = redact.Invitations(text)
	text = passwordInURL.ReplaceAllString(text, "${1}PASSWORD${2}")
	return passwordBeforeAddress.ReplaceAllString(text, "${1}PASSWORD${2}")
}
