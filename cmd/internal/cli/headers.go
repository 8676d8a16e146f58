package cli

import (
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

func headerFlag() cli.Flag {
	return verbatimList("header", "H", "add the header `NAME=VALUE`, such as a traceparent; up to 16, with 1 KiB in all")
}

// withHeaders makes the messages of a verb carry its --header flags.
func withHeaders(do func(*call) error) func(*call) error {
	return func(c *call) error {
		var lines []string
		for _, line := range c.StringSlice("header") {
			// A name has no blanks, and a value no line end, such as that of a file with CRLF.
			lines = append(lines, strings.TrimRight(strings.TrimLeft(line, " \t"), "\r\n"))
		}
		h, err := api.ParseHeaders(lines)
		if err != nil {
			return usage("--header: %v", err)
		}
		c.Context.Context = codec.WithHeaders(c.Context.Context, h)
		return do(c)
	}
}
