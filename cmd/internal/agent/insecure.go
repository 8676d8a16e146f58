package agent

import (
	"fmt"

	"github.com/parley-mesh/parley/internal/wiring"
)

// explainOpen words the refusal of an unauthenticated node in terms of flags. flag is the one that exposes the node.
func explainOpen(e *wiring.OpenError, flag string) string {
	const otherwise = ". If you trust the whole network, you can pass --insecure"
	setting := "--" + flag + " " + e.Addr
	if e.Observer {
		return e.Danger(setting) + `; use an --identity, or a --context created with "parley context add NAME --join INVITATION"` + otherwise + " instead"
	}
	return fmt.Sprintf(`%s; create a secured cluster with "parley init %s %s", or join one with an invitation from "parley ca invite %[2]s" or with an --identity`,
		e.Danger(setting), e.Name, setting) + otherwise + " and --cluster NAME instead"
}

// insecureWarning returns what the user should know about a node that has no identity and admits everyone.
func insecureWarning(name string) string {
	return fmt.Sprintf(`anyone who can reach this node can read its messages and claim any name; to create a secured cluster, run "parley init %s"`, name)
}
