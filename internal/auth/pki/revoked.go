package pki

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

// Revoked lists the nodes and certificates that are rejected even though they are otherwise valid. The zero value
// represents a missing file.
type Revoked struct {
	Nodes, Serials map[string]bool
}

func (r Revoked) Exists() bool { return r.Nodes != nil }

func (r Revoked) Union(other Revoked) Revoked {
	both := Revoked{Nodes: make(map[string]bool), Serials: make(map[string]bool)}
	for _, list := range []Revoked{r, other} {
		maps.Copy(both.Nodes, list.Nodes)
		maps.Copy(both.Serials, list.Serials)
	}
	return both
}

func (r Revoked) lines() (lines []string) {
	for name := range r.Nodes {
		lines = append(lines, "node:"+name)
	}
	for serial := range r.Serials {
		lines = append(lines, "serial:"+serial)
	}
	slices.Sort(lines)
	return lines
}

// Digest returns a hash of the entries that ignores their order, formatting and comments.
func (r Revoked) Digest() string {
	sum := sha256.Sum256(fmt.Append(nil, slices.Sorted(maps.Keys(r.Nodes)), slices.Sorted(maps.Keys(r.Serials))))
	return hex.EncodeToString(sum[:16])
}

// ParseRevoked parses lines such as "node:node7" and "serial:4f2a". # starts a comment.
func ParseRevoked(b []byte) (Revoked, error) {
	r := Revoked{Nodes: make(map[string]bool), Serials: make(map[string]bool)}
	number := 0
	for line := range bytes.Lines(b) {
		number++
		text, _, _ := strings.Cut(string(line), "#")
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		kind, value, _ := strings.Cut(text, ":")
		digits := strings.TrimLeft(strings.ToLower(value), "0")
		switch {
		case kind == "node" && codec.ValidName(value) == nil:
			r.Nodes[value] = true
		case kind == "serial" && digits != "" && strings.Trim(digits, "0123456789abcdef") == "":
			r.Serials[digits] = true
		default:
			return Revoked{}, fmt.Errorf("line %d: %.80q is neither node:NAME nor serial:HEX", number, text)
		}
	}
	return r, nil
}

// RevokedLine returns the line to add to the "revoked" file. who is either a node name, to revoke the node, or
// serial:HEX, to revoke one certificate.
func RevokedLine(who string) (string, error) {
	if codec.ValidName(who) == nil {
		who = "node:" + who
	}
	if _, err := ParseRevoked([]byte(who)); err != nil || strings.ContainsAny(who, "# \n\r\t") {
		return "", fmt.Errorf("%.80q is neither a node name nor serial:HEX", who)
	}
	return who, nil
}
