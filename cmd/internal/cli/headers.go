package cli

import (
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/urfave/cli/v2"
)

func headerFlag() cli.Flag {
	return verbatimList("header", "H", "add the header `NAME=VALUE`, such as a traceparent; up to 16, with 1 KiB in all")
}

// delivery returns a message with the headers of --header.
func (c *call) delivery(kind string, to api.Target, body []byte) (api.Delivery, error) {
	var lines []string
	for _, line := range c.StringSlice("header") {
		// A name has no blanks, and a value no line end, such as that of a file with CRLF.
		lines = append(lines, strings.TrimRight(strings.TrimLeft(line, " \t"), "\r\n"))
	}
	h, err := api.ParseHeaders(lines)
	if err != nil {
		return api.Delivery{}, usage("--header: %v", err)
	}
	return api.Delivery{Kind: kind, Target: to, Headers: h, Body: body}, nil
}
