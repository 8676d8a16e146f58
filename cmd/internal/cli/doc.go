// Package cli implements the commands of the parley program. [Run] is its entry point.
//
// Package command parses the command line into a struct of options. Each command validates its options, calls the
// local agent (package admin) or a temporary node (package agent), and prints the result. Data goes to standard
// output and everything else to standard error. Tables, JSON and notes are escaped as they are written, so they can
// safely contain text from other nodes.
//
// # Files
//
// A file's prefix is its group. These groups contain commands:
//
//	agent     agent and reload, and the conversion of flags into an agent.Config
//	ca, init  the certificate authority's commands, and creating a cluster
//	cluster   members, join, leave, tags, groups, events, addr and subscriptions
//	diag      doctor, top, ping, rtt and trace
//	keys      keys and keygen
//	listen    listen and subscribe
//	outbox    inspecting and managing stored messages and jobs
//	port      connect and expose
//	send      send, request, push, broadcast and publish, including --lines and --outbox
//
// The commands context, cp, demo, info, map, pipe, sp and version use their own names as prefixes. The remaining
// groups are shared by the commands:
//
//	app       the list of commands, help, completion, errors and exit codes
//	dial      reaching the cluster through the local agent or with --join
//	identity  finding and loading a node's credentials
//	output    tables, colors and screens that refresh
//
// The entrypoints tests check that the commands, the gateway and the client libraries agree.
//
// # Adding a command or a flag
//
// Put a new command in its group, and list it in app.go. The documentation of package command has an example. After a
// change, regenerate docs/reference/commands.md:
//
//	go test ./cmd/internal/cli -run TestReference -update
package cli
