// Package stream reads and writes length-prefixed messages on one connection, with or without TLS. [Reader] and
// [Writer] both transfer many small messages per system call, and hold buffers only while data is in transit. The
// package does not depend on socket roles or on mangos.
package stream

import "sync/atomic"

// Counters counts the messages of any number of connections.
type Counters struct{ MessagesIn, BytesIn, MessagesOut, BytesOut atomic.Uint64 }
