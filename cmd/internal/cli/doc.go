// Package cli is the command line of Parley. [Run] is the program.
//
// # The walk of a verb
//
// "parley send node2 hello" takes these steps:
//
//  1. args.go finds the verb and sorts the arguments, since urfave/cli reads
//     flags only before the first other argument. values.go checks each value.
//  2. settings.go fills in the remaining flags from the context (context.go), the
//     environment and the configuration file (config.go).
//  3. The verb's own file, send.go, checks its arguments and reads the body.
//  4. connect.go provides an client.Cluster: a client of the local agent's control
//     socket or, with --join, a temporary node in this process.
//  5. Packages client and server carry the api.Delivery to package agent, which passes it to package
//     unicast. The agent turns an error into an api.Fault: a stable code, the
//     outcome of the message, and a sentence with the next step.
//  6. output.go writes the result, or exit.go the fault. The exit code belongs to
//     the fault's code; the table is in package api.
//
// Data goes to standard output and everything else to standard error. Tables,
// JSON and notes are escaped in output.go, so a verb can pass them text of other
// nodes as it is.
//
// # Adding a verb or a flag
//
// A verb is a cli.Command in a file of its name, listed in app.go. Its flags come
// from the constructors in flags.go. Variables, configuration keys, help, manual
// page and completion are derived from them. After a change, regenerate
// docs/reference.md:
//
//	go test ./cmd/internal/cli -run TestReference -update
//
// The command's CustomHelpTemplate holds its examples, one "$ COMMAND" a line.
// TestHelpExamples in cmd/parley runs them and describes what they can rely on.
package cli
