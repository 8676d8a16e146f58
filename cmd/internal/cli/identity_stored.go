package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/friend"
)

// storedNode is a node whose identity is in a default data directory of this machine.
type storedNode struct {
	*charter.NodeCert
	user    statedir.User
	dataDir string
}

func storedNodes() (all []storedNode) {
	for _, user := range statedir.Users() {
		for _, dir := range user.Nodes() {
			if cert := nodeCertIn(filepath.Join(dir, statedir.Identity)); cert != nil {
				all = append(all, storedNode{NodeCert: cert, user: user, dataDir: dir})
			}
		}
	}
	return all
}

func nodeCertIn(dir string) *charter.NodeCert {
	cert := certificateIn(dir)
	if cert == nil {
		return nil
	}
	nodeCert, err := charter.NodeCertOf(cert)
	if err != nil {
		return nil
	}
	return nodeCert
}

func (n storedNode) identityDir() string { return filepath.Join(n.dataDir, statedir.Identity) }

// hasRunAgent reports whether an agent has used the data directory. One that "parley context add" created holds only
// the identity.
func (n storedNode) hasRunAgent() bool {
	entries, _ := os.ReadDir(n.dataDir)
	return len(entries) > 1
}

// candidateNodes returns the stored nodes that the user may have meant to start.
func (o *agentOptions) candidateNodes() []storedNode {
	return slices.DeleteFunc(storedNodes(), func(n storedNode) bool {
		if o.name != "" {
			return n.Name != o.name
		}
		return !n.hasRunAgent()
	})
}

// maxHintedNodes limits the nodes in a hint, since a pattern invitation can leave many behind.
const maxHintedNodes = 3

func (o *agentOptions) storedIdentityHint() string {
	nodes := o.candidateNodes()
	if len(nodes) == 0 {
		return ""
	}
	var hints []string
	for _, n := range nodes[:min(len(nodes), maxHintedNodes)] {
		start := "parley agent --identity " + shellWord(n.identityDir())
		if statedir.DataOf(n.identityDir()) == "" {
			start += " --data-dir " + shellWord(n.dataDir)
		}
		hints = append(hints, sprintf(`to start %s of cluster %s, run "%s"`, n.Name, n.Cluster, start))
	}
	return "this machine has a stored identity, which needs no invitation: " + strings.Join(hints, "; ")
}

var plainPath = regexp.MustCompile(`^[\w./+@-]+$`)

func shellWord(path string) string {
	if plainPath.MatchString(path) {
		return path
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

// Two clusters with the same name can both invite "alice", which would give both identities the same data directory.
// The second therefore uses "alice+2", and so on. Node names cannot contain a plus sign.

// findDataDir returns the data directory that has an identity from the invitation's CA, or "". It searches base,
// base+2, base+3 and so on.
func findDataDir(base string, i *charter.Invitation) string {
	siblings, _ := os.ReadDir(filepath.Dir(base)) // the parent does not exist before the cluster's first node
	for _, sibling := range siblings {
		dir := filepath.Join(filepath.Dir(base), sibling.Name())
		number, isNumbered := strings.CutPrefix(dir, base+"+")
		isAlternative := isNumbered && strings.Trim(number, "0123456789") == ""
		if (dir == base || isAlternative) && sharesCA(filepath.Join(dir, statedir.Identity), i) {
			return dir
		}
	}
	return ""
}

func freeDataDir(base string) string {
	dir := base
	for number := 2; hasFile(filepath.Join(dir, statedir.Identity), pki.FileCertificate); number++ {
		dir = base + "+" + strconv.Itoa(number)
	}
	return dir
}

// sharesCA reports whether the identity in dir, even if expired, belongs to the cluster that issued the invitation.
func sharesCA(dir string, i *charter.Invitation) bool {
	if cert := nodeCertIn(dir); cert != nil && cert.Grant == i.Grant() {
		return true
	}
	loaded, _, err := trust.LoadUnchecked(dir)
	if err != nil {
		return false
	}
	known := friend.Of(loaded).Charter.State()
	return slices.ContainsFunc(slices.Concat(known.Authorities(known.Anchors())), i.Pins)
}
