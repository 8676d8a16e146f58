package architecture

import (
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/rekey"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// cluster, sp, unicast, broadcast, outbox and rekey are mostly connected by interfaces rather than imports. These
// assertions check that the implementations match.
var (
	_ unicast.Directory = (*cluster.Node)(nil)
	_ sp.Node           = (*cluster.Node)(nil)
	_ broadcast.Gossip  = (*cluster.Node)(nil)
	_ broadcast.Sender  = (*unicast.Messenger)(nil)
	_ outbox.Sender     = (*unicast.Messenger)(nil)
	_ outbox.Mailbox    = (*unicast.Messenger)(nil)
	_ outbox.Directory  = (*cluster.Node)(nil)
	_ outbox.Named      = (*cluster.Node)(nil)
	_ rekey.Directory   = (*cluster.Node)(nil)
	_ rekey.Ring        = (*cluster.Keyring)(nil)
	_ rekey.Mail        = (*unicast.Messenger)(nil)
)
