package identity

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

// revoked lists the nodes and certificates that are rejected even though they are otherwise valid. The zero value
// represents a missing file.
type revoked struct {
	nodes, serials map[string]bool
}

func (r revoked) exists() bool { return r.nodes != nil }

func (r revoked) has(p *Peer) bool { return r.nodes[p.Name] || r.serials[p.Serial] }

func (r revoked) union(other revoked) revoked {
	both := revoked{nodes: make(map[string]bool), serials: make(map[string]bool)}
	for _, list := range []revoked{r, other} {
		maps.Copy(both.nodes, list.nodes)
		maps.Copy(both.serials, list.serials)
	}
	return both
}

func (r revoked) lines() (lines []string) {
	for name := range r.nodes {
		lines = append(lines, "node:"+name)
	}
	for serial := range r.serials {
		lines = append(lines, "serial:"+serial)
	}
	slices.Sort(lines)
	return lines
}

// digest returns a hash of the entries that ignores their order, formatting and comments.
func (r revoked) digest() string {
	sum := sha256.Sum256(fmt.Append(nil, slices.Sorted(maps.Keys(r.nodes)), slices.Sorted(maps.Keys(r.serials))))
	return hex.EncodeToString(sum[:16])
}

// Revocations returns the number of revocations in effect, from both the file and published lists, and a
// digest of them. Nodes that reject the same names and serial numbers have the same digest. The digest is
// never empty.
func (id *Identity) Revocations() (entries int, digest string) {
	s := id.current.Load()
	return len(s.revoked.nodes) + len(s.revoked.serials), s.revokedDigest
}

// parseRevoked parses lines such as "node:node7" and "serial:4f2a". # starts a comment.
func parseRevoked(b []byte) (revoked, error) {
	r := revoked{nodes: make(map[string]bool), serials: make(map[string]bool)}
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
			r.nodes[value] = true
		case kind == "serial" && digits != "" && strings.Trim(digits, "0123456789abcdef") == "":
			r.serials[digits] = true
		default:
			return revoked{}, fmt.Errorf("line %d: %.80q is neither node:NAME nor serial:HEX", number, text)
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
	if _, err := parseRevoked([]byte(who)); err != nil || strings.ContainsAny(who, "# \n\r\t") {
		return "", fmt.Errorf("%.80q is neither a node name nor serial:HEX", who)
	}
	return who, nil
}
