// Package ws adds SP over websockets: ws://HOST:PORT/PATH, and wss:// over TLS. Import it for
// its effect:
//
//	import _ "github.com/parley-mesh/parley/sp/ws"
//
// The transport is mangos'. Package sp limits its messages, queues and connections, but not its
// handshakes. mangos may leak a connection and its goroutine when the listener closes during
// their handshake.
package ws

import (
	_ "go.nanomsg.org/mangos/v3/transport/ws"
	_ "go.nanomsg.org/mangos/v3/transport/wss"
)
