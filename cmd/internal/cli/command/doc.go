// Package command is the framework in which packages cli and spcat define their commands. It parses a command
// line into a struct of typed options, and runs the command. Environment variables, configuration keys, help, the
// man page, the reference and shell completion are all derived from one declaration of each flag. It is the only
// package that imports urfave/cli.
//
// # Writing a command
//
// A [Command] holds the help. Its [Options] are a struct with a field for each flag:
//
//	func pingCommand() *command.Command {
//		return &command.Command{
//			Name: "ping", Category: "Messages", Args: "NODE", MinArgs: 1, MaxArgs: 1,
//			Summary:  "measure the round trip to a node",
//			Examples: "$ parley ping node2",
//			Options:  command.New[pingOptions],
//		}
//	}
//
//	type pingOptions struct {
//		command.AgentOptions // a shared set of flags
//		count        int
//		interval     time.Duration
//		intervalFrom command.Source
//	}
//
//	func (o *pingOptions) Flags(f *command.Flags) {
//		f.Int(&o.count, "count", "stop after `N` pings").Alias("c")
//		f.Duration(&o.interval, "interval", "`TIME` between pings").Default(time.Second).Source(&o.intervalFrom)
//		o.AgentOptions.Flags(f)
//		f.CompleteArgs(o.nodes)
//	}
//
//	func (o *pingOptions) Run(ctx context.Context, c *command.Invocation) error {
//		c.Notice("pinging %s %d times", c.Arg(0), o.count)
//		return nil
//	}
//
// The help lists flags in declaration order. Examples has one "$ COMMAND" per line. TestHelpExamples in cmd/parley
// runs the examples, and documents the environment that they can rely on.
//
// Mark destructive commands with [Command.Dangerous] and destructive flags with [Flag.Dangerous], so that "did you
// mean" hints never suggest them.
//
// # Where a value comes from
//
// A flag overrides its environment variable, which overrides the configuration file. The values of a saved [Context]
// have the precedence of the source that selected the context. [Flag.Source] records which source was used.
//
// The flag --count of "ping" has the key ping.count and the variable PARLEY_PING_COUNT.
// Only a flag that is declared [Flag.Global] has a key without its command's name.
//
// [Tables] binds each [[table]] of the file to a struct, and [Invocation.Reload] rereads the file.
package command
