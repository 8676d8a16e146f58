package api

import (
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

// ParseHeaders reads headers in the form NAME=VALUE or "NAME: VALUE".
func ParseHeaders(lines []string) (codec.Headers, error) {
	var pairs []string
	for n, line := range lines {
		i := strings.IndexAny(line, "=:")
		if i < 0 {
			return codec.Headers{}, fmt.Errorf("header %d has no name or no value; use NAME=VALUE", n+1) // line may be a secret
		}
		value := line[i+1:]
		if line[i] == ':' {
			value = strings.TrimSpace(value)
		}
		pairs = append(pairs, line[:i], value)
	}
	return codec.NewHeaders(pairs...)
}

func HeaderLines(h codec.Headers) (lines []string) {
	for name, value := range h.All() {
		lines = append(lines, name+"="+value)
	}
	return lines
}
