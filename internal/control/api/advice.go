package api

import (
	"fmt"
	"slices"
)

// Advice tells a caller what to do after a failure. It stores the options and commands that it mentions as typed
// values, because each entry point (the command line, HTTP and the client libraries) spells them differently.
type Advice struct {
	format string
	args   []any
}

// Advise returns advice that is formatted like fmt.Sprintf. Arguments of type Option, Command, SeeReceipt,
// HandlerLog, MixUp and CommandsOnly are rendered later, by a Wording. An argument may itself be an Advice. Other
// arguments are printed unchanged, so pass text from other programs as plain strings.
func Advise(format string, args ...any) Advice { return Advice{format, args} }

// Command is a parley subcommand, such as "outbox ls".
type Command string

// SeeReceipt refers the caller to the receipt that comes with a Fault.
type SeeReceipt struct{}

// HandlerLog refers the caller to the handler's log on the named node.
type HandlerLog string

// MixUp is a hint that a message found no receiver because its sender may have confused subscribers with listeners. For
// programs, the hint explains the difference. The command line omits it, because it checks for that mistake itself.
type MixUp struct{}

// CommandsOnly is advice that applies only to the command line. Other entry points omit it.
type CommandsOnly string

// Wording defines how one entry point spells options and commands in advice.
type Wording struct {
	Option     func(Option) string
	Command    func(Command) string
	SeeReceipt string
	HandlerLog string // text that precedes the node's name
	MixUp      string
	IsCommand  bool
}

// CommandLine is the Wording of Fault.Message. The control socket uses it, because commands print the message
// unchanged.
var CommandLine = Wording{
	Option:     func(o Option) string { return "--" + o.longName() },
	Command:    func(c Command) string { return `"parley ` + string(c) + `"` },
	SeeReceipt: "see the lines above for the reasons",
	HandlerLog: "the log of ",
	IsCommand:  true,
}

func (a Advice) In(w Wording) string {
	args := slices.Clone(a.args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case Option:
			args[i] = w.Option(arg)
		case Command:
			args[i] = w.Command(arg)
		case SeeReceipt:
			args[i] = w.SeeReceipt
		case HandlerLog:
			args[i] = w.HandlerLog + string(arg)
		case MixUp:
			args[i] = w.MixUp
		case CommandsOnly:
			if !w.IsCommand {
				args[i] = ""
			}
		case Advice:
			args[i] = arg.In(w)
		}
	}
	return fmt.Sprintf(a.format, args...)
}

func (a Advice) String() string { return a.In(CommandLine) }
