package cli

import (
	"time"

	"github.com/urfave/cli/v2"
)

// Constructors of flags. The word in backquotes of a usage names the value.

func text(name, letter, usage, value string) cli.Flag {
	return &cli.StringFlag{Name: name, Aliases: alias(letter), Usage: usage, Value: value}
}

// list is a repeatable flag for names or addresses. White space around a value is dropped.
func list(name, letter, usage string) cli.Flag {
	return &cli.StringSliceFlag{Name: name, Aliases: alias(letter), Usage: usage}
}

// verbatimList is a repeatable flag whose values keep their white space.
func verbatimList(name, letter, usage string) cli.Flag {
	return &cli.StringSliceFlag{Name: name, Aliases: alias(letter), Usage: usage, KeepSpace: true}
}

func boolean(name, letter, usage string) cli.Flag {
	return &cli.BoolFlag{Name: name, Aliases: alias(letter), Usage: usage}
}

func integer(name, letter, usage string, value int) cli.Flag {
	return &cli.IntFlag{Name: name, Aliases: alias(letter), Usage: usage, Value: value}
}

func period(name, letter, usage string, value time.Duration) cli.Flag {
	return &cli.DurationFlag{Name: name, Aliases: alias(letter), Usage: usage, Value: value}
}

func alias(letter string) []string {
	if letter == "" {
		return nil
	}
	return []string{letter}
}

// Sets of flags that several verbs have.

func configFlags() []cli.Flag {
	return []cli.Flag{text("config", "", "TOML `FILE` with values for flags", "")}
}

func agentAddressFlags() []cli.Flag {
	return append(configFlags(),
		text("agent", "a", "`NAME` of the local agent to use when several run", ""),
		text("socket", "s", "`PATH` of the local agent's control socket", ""),
		text("context", "", "use the settings that \"parley context add\" saved as `NAME`", ""),
	)
}

func timeoutFlag() cli.Flag {
	return period("timeout", "T", "give up after this `TIME`", 5*time.Second)
}

func jsonFlag() cli.Flag { return boolean("json", "j", "write JSON, one object a line") }

// gossipFlags must agree on all nodes of a cluster.
func gossipFlags() []cli.Flag {
	return []cli.Flag{
		identityFlag(),
		text("cluster", "", "`NAME` of the cluster, the same on all nodes; nodes of other clusters are ignored (default: that of --identity, or none)", ""),
		text("key-file", "k", "`FILE` with the gossip key in base64, from \"parley keygen\", for a cluster without identities", ""),
		text("key", "", "the gossip `KEY` itself; it shows in the process list, so prefer --key-file or PARLEY_KEY", ""),
		text("profile", "", "`NAME` of the gossip timing, the same on all nodes: lan, wan or local", "lan"),
	}
}

func withAliases(f cli.Flag, aliases ...string) cli.Flag {
	switch f := f.(type) {
	case *cli.StringFlag:
		f.Aliases = append(f.Aliases, aliases...)
	case *cli.StringSliceFlag:
		f.Aliases = append(f.Aliases, aliases...)
	case *cli.BoolFlag:
		f.Aliases = append(f.Aliases, aliases...)
	case *cli.IntFlag:
		f.Aliases = append(f.Aliases, aliases...)
	}
	return f
}

func hidden(flags []cli.Flag) []cli.Flag {
	for _, f := range flags {
		switch f := f.(type) {
		case *cli.StringFlag:
			f.Hidden = true
		case *cli.StringSliceFlag:
			f.Hidden = true
		case *cli.BoolFlag:
			f.Hidden = true
		case *cli.IntFlag:
			f.Hidden = true
		}
	}
	return flags
}
