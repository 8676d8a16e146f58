package rekey

import (
	"errors"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
)

var errCharter = errors.New(`the authority sets the gossip key of this cluster; "parley ca revoke", without a name, replaces it`)

// identified is a Directory of a node that can prove its name; *cluster.Node is one.
type identified interface{ Identity() *identity.Identity }

// hasCharter reports whether the gossip key comes with the authority's charter. Keys can then only be listed: nobody
// may get the key without the revocations that it was made for.
func (k *Keys) hasCharter() bool {
	dir, ok := k.dir.(identified)
	return ok && dir.Identity() != nil && charter.Of(dir.Identity()).State().Exists()
}
