// Package ipc adds SP over unix sockets, or named pipes on Windows: ipc://PATH, also written
// unix://PATH. Import it for its effect:
//
//	import _ "github.com/parley-mesh/parley/sp/ipc"
//
// The transport is mangos'. Package sp limits its messages, queues and connections, but not its
// handshakes. Every process that may open the path may connect.
package ipc

import _ "go.nanomsg.org/mangos/v3/transport/ipc"
