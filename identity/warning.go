package identity

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/fileerr"
)

// Warning describes a security setting that probably does not work as its author intended.
type Warning struct {
	// Problem states what is wrong and where. It does not quote file contents, so it is safe to share with
	// other nodes.
	Problem string

	// Detail quotes the mistake, and explains its current effect and how to fix it.
	Detail string
}

// String joins Problem and Detail.
func (w Warning) String() string { return w.Problem + ": " + w.Detail }

func warningsOf(all []fileerr.Warning) (converted []Warning) {
	for _, w := range all {
		converted = append(converted, Warning(w))
	}
	return converted
}

// Warnings returns the mistakes that did not prevent the directory from loading, such as a policy line that
// can never match. While Reload is failing, the last warning reports that failure.
func (id *Identity) Warnings() []Warning {
	s := id.current.Load()
	all := slices.Concat(s.warnings, s.policyWarnings, id.charterWarnings())
	if err := id.reloadErr.Load(); err != nil {
		all = append(all, Warning{"cannot reload the identity, so changes to the revoked and policy files do not apply", (*err).Error()})
	}
	return all
}

func misnamed(dir, name string) []Warning {
	if target, err := os.Readlink(filepath.Join(dir, name)); err == nil {
		return []Warning{{
			name + " is a link to a missing file, so it does not apply",
			fmt.Sprintf("create %s, or correct the link %s", target, filepath.Join(dir, name)),
		}}
	}
	entries, _ := os.ReadDir(dir) // an unreadable directory yields no warning
	for _, entry := range entries {
		other := entry.Name()
		if slices.Contains([]string{name, name + ".txt", name + ".new"}, strings.ToLower(other)) && other != name {
			return []Warning{{
				fmt.Sprintf("%s is ignored, and there is no file %s", other, name),
				fmt.Sprintf("rename %s to %s", filepath.Join(dir, other), name),
			}}
		}
	}
	return nil
}
