package api

import "strings"

// LanguageGo selects the wording of [GoClient], in a session's hello or in HeaderLanguage.
const LanguageGo = "go"

// HeaderLanguage is the HTTP header that asks the agent to word faults for a client library.
const HeaderLanguage = "Parley-Language"

var (
	OptionSocket = Option{Name: "socket"}
	OptionAgent  = Option{Name: "agent"}
)

// GoClient is the Wording of the public package client. It is declared here because both the agent and that
// package create faults.
var GoClient = Wording{
	Option:     goOption,
	Command:    goMethod,
	SeeReceipt: "see Receipt.Failed for the reasons",
	HandlerLog: "the handler's log on ",
	MixUp:      " (listeners receive only sent messages, and subscribers only published ones)",
}

func goOption(o Option) string {
	switch o.Name {
	case OptionTopic.Name:
		return "topic"
	case OptionTimeout.Name:
		return "context timeout"
	case OptionSocket.Name:
		return "Config.Socket"
	case OptionAgent.Name:
		return "Config.Agent"
	case optionOutbox.Name:
		return "Client.Put"
	case OptionReliable.Name:
		return "a broadcast without client.BestEffort"
	case OptionTTL.Name:
		return "client.TTL"
	case OptionAlive.Name:
		return "client.AliveOnly"
	case OptionResult.Name:
		return "client.KeepResult"
	case OptionFailFast.Name:
		return "client.FailFast"
	case "require":
		return "client.RequireSubscribers"
	}
	return "client." + capitalize(o.Name)
}

// goMethod returns the client's method for a command. For an administrative command, which has no method, it returns
// the command line.
func goMethod(c Command) string {
	name, flags, _ := strings.Cut(string(c), " ")
	switch {
	case c == "outbox retry":
		return "Client.RetryJob"
	case c == "outbox result":
		return "Client.JobResult"
	case c == "members", c == "send", name == "listen", name == "subscribe":
		return "Client." + capitalize(name)
	case flags == "--help":
		return "the documentation of package client"
	case name == KindSend, name == KindRequest, name == KindPush:
		return "Client." + capitalize(name) + "(ctx, node, topic, body)"
	}
	return CommandLine.Command(c)
}

func capitalize(name string) string { return strings.ToUpper(name[:1]) + name[1:] }
