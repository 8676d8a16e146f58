// Package nonblock reads and writes sockets with non-blocking system calls, inside the callbacks of a
// syscall.RawConn. It is faster than package net, but is supported only on Linux.
package nonblock

const MaxVector = 16
