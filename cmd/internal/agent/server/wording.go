package server

import (
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

// queryWording phrases advice for an HTTP request to the gateway.
var queryWording = publicWording(routeOrCommand, func(o api.Option) string {
	switch {
	case o.Header != "":
		return o.Header
	case o.IsSwitch():
		return o.Name + "=true"
	}
	return o.Name
})

var frameWording = publicWording(api.CommandLine.Command, func(o api.Option) string {
	if o.IsSwitch() {
		return strconv.Quote(o.Name) + ":true"
	}
	return strconv.Quote(o.Name)
})

func sessionWording(language string) api.Wording {
	switch language {
	case api.LanguageGo:
		return api.GoClient
	case "python":
		return clientWording("=True")
	case "javascript":
		return clientWording(": true")
	}
	return frameWording
}

// clientWording phrases advice for a client library. on is the suffix that sets a boolean option, such as "=True".
func clientWording(on string) api.Wording {
	w := publicWording(methodOrCommand, func(o api.Option) string {
		if o.IsSwitch() {
			return o.Name + on
		}
		return strconv.Quote(o.Name)
	})
	w.SeeReceipt = `see the error's "failed" attribute for the reasons` // a call that fails returns no receipt
	return w
}

func publicWording(command func(api.Command) string, option func(api.Option) string) api.Wording {
	return api.Wording{
		Option:     option,
		Command:    command,
		SeeReceipt: "see the receipt for the reasons",
		HandlerLog: "the handler's log on ",
		MixUp:      " (listeners receive only sent messages, and subscribers only published ones)",
	}
}

func routeOrCommand(c api.Command) string {
	switch c {
	case "members":
		return "GET " + api.PathMembers
	case "outbox retry":
		return "POST " + pathJobRetry
	}
	return api.CommandLine.Command(c)
}

func methodOrCommand(c api.Command) string {
	name, flags, _ := strings.Cut(string(c), " ")
	switch {
	case c == "members", c == "send", name == "listen", name == "subscribe":
		return name + "()"
	case flags == "--help":
		return "the documentation of " + name + "()"
	case name == api.KindSend, name == api.KindRequest:
		return name + "(node, topic, body)"
	}
	return api.CommandLine.Command(c)
}
