// Package cli is the command line of Parley. [Run] is the program.
//
// # The walk of a command
//
// "parley send node2 hello" takes these steps:
//
//  1. Package command finds the command in the list of app.go.
//  2. It fills the command's options from the flags, the context, the
//     environment and the configuration file.
//  3. The command's own file, send.go, checks its arguments and reads the body.
//  4. connect.go provides a client.Cluster: a client of the local agent's control
//     socket or, with --join, a temporary node in this process.
//  5. Packages client and server carry the api.Delivery to package agent, which passes it to package
//     unicast. The agent turns an error into an api.Fault: a stable code, the
//     outcome of the message, and a sentence with the next step.
//  6. output.go writes the result, or exit.go the fault. The exit code belongs to
//     the fault's code; the table is in package api.
//
// Data goes to standard output and everything else to standard error. Tables,
// JSON and notes are escaped when they are written, so a command can pass them text of other
// nodes as it is.
//
// # Adding a command or a flag
//
// A command is in a file of its name, and is listed in app.go. Package command shows
// how to write one. connect.go has the options that lead to a cluster. After a
// change, regenerate docs/reference.md:
//
//	go test ./cmd/internal/cli -run TestReference -update
package cli
