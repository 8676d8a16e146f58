package server

import (
	"strconv"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// queryWording words advice for an HTTP request to the gateway.
var queryWording = publicWording(func(o api.Option) string {
	switch {
	case o.Header != "":
		return o.Header
	case o.IsSwitch():
		return o.Name + "=true"
	}
	return o.Name
})

// frameWording words advice for a frame of a session.
var frameWording = publicWording(func(o api.Option) string {
	if o.IsSwitch() {
		return strconv.Quote(o.Name) + ":true"
	}
	return strconv.Quote(o.Name)
})

func publicWording(option func(api.Option) string) api.Wording {
	return api.Wording{
		Option:     option,
		Command:    routeOrCommand,
		SeeReceipt: "the receipt has the reasons",
		MixUp:      " (a listener gets only what is sent, and a subscriber only what is published)",
	}
}

// routeOrCommand names the gateway's route for a command, if it has one.
func routeOrCommand(c api.Command) string {
	if c == "members" {
		return "GET " + api.PathMembers
	}
	return api.CommandLine.Command(c)
}
