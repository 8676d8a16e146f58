// Package tunnel implements port forwarding for "parley expose", "parley connect" and the agent's configured ports.
// It links the sockets of local programs to the node-to-node connections of package netconn.
//
// [Join] copies data between the two sides of a connection, each of which is an [End]. An agent's [Set] tracks its
// ports and their connections.
//
// A command opens its sockets itself, with its own privileges and namespaces, and passes them to the agent ([Lend],
// [Borrow]). A caller therefore cannot make the agent open an address.
package tunnel
