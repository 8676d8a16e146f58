package command

import (
	"regexp"

	"github.com/parley-mesh/parley/internal/auth/redact"
)

// These patterns match a password and its surrounding text. An error can quote one if a proxy URL is passed to the
// wrong flag.
var (
	passwordInURL         = regexp.MustCompile(`(://[^\s:/]*:)[^\s/]+(@)`)
	passwordBeforeAddress = regexp.MustCompile(`(\w:)[^\s/]\S*(@[\w.:\[\]-]+:\d)`)
)

// Redact removes invitations, and passwords in addresses, from the text of an error.
func Redact(text string) string {
	text = redact.Invitations(text)
	text = passwordInURL.ReplaceAllString(text, "${1}PASSWORD${2}")
	return passwordBeforeAddress.ReplaceAllString(text, "${1}PASSWORD${2}")
}
