// Package stream moves length-prefixed messages over one connection, plain or TLS: a [Reader]
// in, a [Writer] out. Both move many small messages in one system call, and hold memory only while
// bytes are under way. The package knows neither roles nor mangos.
package stream

import "sync/atomic"

// Counters counts the messages of any number of connections.
type Counters struct{ MessagesIn, BytesIn, MessagesOut, BytesOut atomic.Uint64 }
