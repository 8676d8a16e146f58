package suggest

import (
	"regexp"
	"strings"
)

var nextTag = regexp.MustCompile(`[,; ]+([A-Za-z0-9][\w./-]*=)`)

// Tags splits a KEY=VALUE that was probably meant as several tags, such as "role=web,zone=a". It returns nil if tag
// looks like a single tag, even one whose value is a list ("zones=a,b") or a list of pairs ("dn=cn=a,ou=b").
func Tags(tag string) []string {
	tags := strings.Split(nextTag.ReplaceAllString(tag, "\n$1"), "\n")
	if !nextTag.MatchString(tag) || strings.Count(tags[0], "=") != 1 {
		return nil
	}
	return tags
}
