package rekey

import (
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// deps holds the optional interfaces of the Directory and Ring that were passed to Open.
type deps struct {
	leaves      wiring.LeafChecker
	revocations wiring.RevocationLister // if nil, the identity's revocation list is used
	members     wiring.ChangeNotifier   // if nil, the node polls
	keys        wiring.KeyWatcher       // if nil, the node polls
}

func resolveDeps(dir Directory, ring Ring) deps {
	d := deps{leaves: wiring.LeafCheckerOf(dir)}
	d.revocations, _ = wiring.Extension[wiring.RevocationLister](dir)
	d.members, _ = dir.(wiring.ChangeNotifier)
	d.keys, _ = friend.AsExact[wiring.KeyWatcher](ring)
	return d
}
