// Package admin implements the control socket calls that depend on the node's own types: diagnostics, the charter, port
// forwarding and SP sockets. They are separate from packages api and agentconn so that the public client does not
// depend on those types.
//
// The tests of agentconn that need a real server are also here, because only packages under cmd can import the server.
package admin
