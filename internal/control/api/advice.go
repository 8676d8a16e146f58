package api

import (
	"fmt"
	"slices"
)

// Advice tells a caller what to do after a failure. It holds the options and commands that it names as
// values, because each entry point has its own words for them.
type Advice struct {
	format string
	args   []any
}

// Advise returns advice in the manner of fmt.Sprintf. Arguments of the types Option, Command, SeeReceipt,
// HandlerLog, MixUp and CommandsOnly are worded later, by a Wording. An argument may be an Advice itself. All other
// arguments stay as they are, so text of other programs belongs there.
func Advise(format string, args ...any) Advice { return Advice{format, args} }

// Command is a command of the program without the program's name, such as "outbox ls".
type Command string

// SeeReceipt refers the caller to the receipt that comes with a Fault.
type SeeReceipt struct{}

// HandlerLog is the log of a handler at the node with this name.
type HandlerLog string

// MixUp ends the advice for a message without a receiver, whose sender may have taken a subscriber for a listener,
// or the reverse. A command looks whether that is so. A program's call does not wait for that, and is told the rule.
type MixUp struct{}

// CommandsOnly is advice that applies only to the command line. Other entry points omit it.
type CommandsOnly string

// Wording has the words of one entry point.
type Wording struct {
	Option     func(Option) string
	Command    func(Command) string
	SeeReceipt string
	HandlerLog string // comes before the name of the node
	MixUp      string
	IsCommand  bool // it includes CommandsOnly advice
}

// CommandLine is the Wording of Fault.Message. The control socket sends it, since the commands
// of earlier releases print the message as it is.
var CommandLine = Wording{
	Option:     func(o Option) string { return "--" + o.longName() },
	Command:    func(c Command) string { return `"parley ` + string(c) + `"` },
	SeeReceipt: "see the lines above for the reasons",
	HandlerLog: "the log of ",
	IsCommand:  true,
}

// In returns the advice in the words of w.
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

// String returns the advice for the command line.
func (a Advice) String() string { return a.In(CommandLine) }
