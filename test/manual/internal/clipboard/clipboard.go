// Package clipboard copies invitations between the commands on a page of the manual, as a reader would.
package clipboard

import (
	"cmp"
	"regexp"
)

// Invitation matches an invitation, either complete or abbreviated as in the manual.
var Invitation = regexp.MustCompile(`parley1\+[\w.-]+`)

// A Clipboard maps the abbreviated invitations on a page to the real ones.
type Clipboard map[string]string

// Copy pairs the invitations that a page shows with those that the command printed, in order.
func (c Clipboard) Copy(shown, printed string) {
	short := Invitation.FindAllString(shown, -1)
	for i, whole := range Invitation.FindAllString(printed, len(short)) {
		c[short[i]] = whole
	}
}

// Paste returns command with the abbreviated invitations replaced by the real ones.
func (c Clipboard) Paste(command string) string {
	return Invitation.ReplaceAllStringFunc(command, func(short string) string { return cmp.Or(c[short], short) })
}
