package identity_test

import (
	"log"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// issue creates a CA, and an identity directory for each node with the given tags.
func issue(nodes map[string]map[string]string) (dirs map[string]string, cleanUp func()) {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	root, err := os.MkdirTemp("", "identity")
	check(err)
	ca, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
	check(err)
	dirs = make(map[string]string)
	for name, tags := range nodes {
		dirs[name] = filepath.Join(root, name)
		_, err := ca.Issue(dirs[name], name, pki.Leaf{Tags: tags})
		check(err)
	}
	return dirs, func() { check(os.RemoveAll(root)) }
}
