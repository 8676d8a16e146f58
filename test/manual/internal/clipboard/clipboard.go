// Package clipboard carries invitations from one command of a page to another, as a reader does.
package clipboard

import (
	"cmp"
	"regexp"
)

// Invitation matches an invitation, whole or as a page shortens it.
var Invitation = regexp.MustCompile(`parley1\+[\w.-]+`)

// Clipboard has the real invitations, by their short forms on a page.
type Clipboard map[string]string

// Copy pairs the invitations that a page shows with those that the command has printed, in their order.
func (c Clipboard) Copy(shown, printed string) {
	short := Invitation.FindAllString(shown, -1)
	for i, whole := range Invitation.FindAllString(printed, len(short)) {
		c[short[i]] = whole
	}
}

// Paste returns command with the real invitations in place of the short ones.
func (c Clipboard) Paste(command string) string {
	return Invitation.ReplaceAllStringFunc(command, func(short string) string { return cmp.Or(c[short], short) })
}
