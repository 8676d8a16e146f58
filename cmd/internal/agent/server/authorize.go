package server

import "github.com/parley-mesh/parley/internal/control/api"

// An authorizer checks the caller's rights for a route, after the parameters are parsed.
type authorizer func(*apiCall) error

func (c *apiCall) authorize() error {
	check := c.route.needs
	if check == nil {
		check = isOwner
	}
	if err := check(c); err != nil {
		return &rejection{Fault: asFault(err)}
	}
	return nil
}

func (c *apiCall) name() string { return c.r.Method + " " + c.r.URL.EscapedPath() }

func isOwner(c *apiCall) error { return c.rights.CheckOwner(c.name()) }

// isProgram admits callers with unscoped rights, such as members of the socket's group.
func isProgram(c *apiCall) error { return c.rights.CheckProgram(c.name()) }

func anyCaller(*apiCall) error { return nil }

// byJob is for a route whose required rights depend on the job. jobFor checks them.
func byJob(*apiCall) error { return nil }

func mayDeliver(c *apiCall) error { return c.rights.Check(c.route.kind, c.to.Topic) }

func mayQuery(c *apiCall) error { return c.rights.CheckQuery(c.to.Topic) }

func mayListen(c *apiCall) error { return c.rights.CheckListener(c.listener) }

func maySubscribe(c *apiCall) error { return c.rights.CheckSubscription(c.listener) }

func maySeeMembers(c *apiCall) error { return c.rights.CheckMembers() }

const hiddenText = "(shown to the agent's user and root)"

// restrictedInfo returns info without command lines and the errors that may quote them, since those may hold passwords.
func restrictedInfo(info api.Info) api.Info {
	info.Restricted = true
	info.Seeds, info.Reload, info.EventHandlers = nil, nil, nil
	info.Handlers, info.Attached = restrictedHandlers(info.Handlers), restrictedHandlers(info.Attached)
	return info
}

func restrictedHandlers(handlers []api.Handler) (restricted []api.Handler) {
	for _, h := range handlers {
		h.Command = ""
		for _, text := range []*string{&h.Error, &h.LastFailure} {
			if *text != "" {
				*text = hiddenText
			}
		}
		restricted = append(restricted, h)
	}
	return restricted
}
