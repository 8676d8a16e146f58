// Package nonblock reads and writes sockets with non-blocking system calls, inside the callbacks of a
// syscall.RawConn. It is faster than package net, but is supported only on Linux.
package nonblock

// MaxVector is the maximum number of buffers in one WriteVector call.
const MaxVector = 16
