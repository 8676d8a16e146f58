// Package nonblock reads and writes sockets without waiting, within the callbacks of a syscall.RawConn.
// It is quicker than package net, but only Linux has it.
package nonblock

// MaxVector is how many pieces of memory one system call writes.
const MaxVector = 16
