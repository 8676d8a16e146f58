package cli

import (
	"fmt"
	"io"
	"os"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/codec"
)

// target returns the node or group, and the topic of the message.
func (c *call) target() (api.Target, error) {
	to := api.Target{Node: c.Args().First(), Topic: c.String("topic"), Wait: c.Bool("wait")}
	to.Owner, to.Idempotent = c.String("owner"), c.Bool("idempotent")
	if c.IsSet("owner") && to.Owner == "" {
		return to, usage("--owner is empty; give a key, or leave it out for any free member")
	}
	if err := codec.ValidTarget(to.Node); err != nil {
		return to, usage("%s cannot be the name of a node or group: %v; \"parley members\" lists the nodes", quote(to.Node), err)
	}
	if err := codec.ValidTopic(to.Topic); err != nil {
		return to, usage("--topic: %v", err)
	}
	return to, nil
}

// messageBody returns the message's body: the argument at position at, --file, or standard
// input, which "-" names too.
func messageBody(c *command.Call, at int, file string) ([]byte, error) {
	arg, given := c.Arg(at), len(c.Args) > at
	if file != "" {
		if given {
			return nil, usage("there is both a BODY and a --file; give one of them")
		}
		if file == "-" {
			return readBody("standard input", c.Stdin)
		}
		f, err := os.Open(file)
		if err != nil {
			return nil, usage("the body could not be read: %v", err)
		}
		defer f.Close()
		return readBody(file, f)
	}
	if given && arg != "-" {
		return checkSize([]byte(arg))
	}
	if !given && !c.HasInput() {
		return nil, usage("there is no BODY; give it as an argument, with --file, or on standard input")
	}
	b, err := readBody("standard input", c.Stdin)
	if err == nil && len(b) == 0 && !given {
		return nil, usage("standard input is empty; to send an empty body give the argument \"\", or - for standard input")
	}
	return b, err
}

func readBody(what string, r io.Reader) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, api.MaxMessage+1))
	if err != nil {
		return nil, usage("the body could not be read from %s: %v", what, err)
	}
	if len(b) <= api.MaxMessage {
		return b, nil
	}
	size := fmt.Sprintf("more than %d bytes", api.MaxMessage)
	if f, ok := r.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			size = fmt.Sprintf("%d bytes", info.Size())
		}
	}
	return nil, api.TooLarge("the body from "+what, size)
}

func checkSize(b []byte) ([]byte, error) {
	if len(b) > api.MaxMessage {
		return nil, api.TooLarge("the body", fmt.Sprintf("%d bytes", len(b)))
	}
	return b, nil
}
