// Package socket creates and locates control sockets, the Unix sockets over which local programs call an agent.
//
// An agent calls [Listen], which locks the path against other agents, or [ListenFor], which also admits the members
// of a [Group]. [Socket.Restore] recreates the files if a logout or a /tmp cleaner removes them. A command calls
// [Choose] to select one of the local agents, and trusts only directories that no other user can write to.
//
// [Pass] and [Take] transfer a TCP connection between processes over such a socket.
package socket
