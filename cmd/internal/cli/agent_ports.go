package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

type portKeys struct {
	name string

	to     string
	groups []string

	node, listen string
	wait         bool
	timeout      time.Duration
}

func (k *portKeys) Flags(f *command.Flags) {
	f.String(&k.name, "name", "`NAME` of the port")
	f.String(&k.to, "to", "expose the program at `ADDRESS`")
	f.List(&k.groups, "group", "enter `GROUP`")
	f.String(&k.node, "node", "`NODE` or @GROUP that offers the port")
	f.String(&k.listen, "listen", "accept connections for the port at `ADDRESS`")
	dialFlags(f, &k.wait, &k.timeout)
}

// connectTime is the default timeout for connecting to a port. It is longer than that of other commands, so that a more
// specific error can arrive from a slow route or program.
const connectTime = 30 * time.Second

func dialFlags(f *command.Flags, wait *bool, timeout *time.Duration) command.Flag[time.Duration] {
	f.Bool(wait, "wait", "wait up to --timeout for the local agent, the node, its port and its program").Alias("w")
	return f.Duration(timeout, "timeout", "give up on a connection that is not established within `TIME`").Alias("T").Default(connectTime)
}

var portTables = command.Table{Name: "port", Keys: func() command.FlagSet { return new(portKeys) }}

func configuredPorts(c *command.Invocation) (specs []tunnel.Spec, _ error) {
	tables, err := command.Tables[portKeys](c, portTables.Name)
	if err != nil {
		return nil, err
	}
	for i, keys := range tables {
		spec, err := keys.spec()
		if twin := slices.IndexFunc(specs, spec.Replaces); err == nil && twin >= 0 {
			err = fmt.Errorf("%s already uses %s", c.TableLabel(portTables.Name, twin), cmp.Or(keys.listen, keys.name))
		}
		if err != nil {
			return nil, usage("configuration file %s: %s: %v", c.ConfigPath, c.TableLabel(portTables.Name, i), err)
		}
		specs = append(specs, spec)
	}
	return specs, nil
}

func (k *portKeys) spec() (spec tunnel.Spec, err error) {
	offers := k.to != "" || len(k.groups) > 0
	listens := k.node != "" || k.listen != "" || k.wait || k.timeout != connectTime
	switch {
	case k.to != "" && !listens:
		return offeredPort(k.name, k.to, k.groups)
	case k.node == "" || k.listen == "" || offers:
		return spec, errors.New(`set "name" and "to" to expose a local program, or "name", "node" and "listen" to connect to a port of another node or @GROUP`)
	}
	spec.PortTarget = api.PortTarget{Node: k.node, Name: k.name, Timeout: k.timeout, Wait: k.wait}
	spec.Address, err = parseLocalAddress(k.listen)
	return spec, cmp.Or(checkPortTarget(spec.PortTarget), err)
}

func offeredPort(name, address string, groups []string) (spec tunnel.Spec, err error) {
	spec.Name = name
	if err := valid.Listener(name); err != nil {
		return spec, err
	}
	if spec.Address, err = parseLocalAddress(address); err != nil {
		return spec, err
	}
	if spec.Address.Path == "" && spec.Address.Port == 0 {
		return spec, errors.New("port 0 is not valid here; specify the port that the program listens on")
	}
	spec.Groups, err = parseGroups(groups)
	return spec, err
}

func checkPortTarget(to api.PortTarget) error {
	if to.Timeout <= 0 {
		return fmt.Errorf("the timeout is %v; it must be positive", to.Timeout)
	}
	if err := valid.Listener(to.Name); err != nil {
		return fmt.Errorf("%w; specify the name under which %s offers the port", err, to.Node)
	}
	return valid.Target(to.Node)
}

func parseLocalAddress(text string) (tunnel.Address, error) {
	path, isPath := strings.CutPrefix(text, "unix:")
	text, err := command.ExpandHome(path)
	if err != nil {
		return tunnel.Address{}, err
	}
	if isPath {
		text = "unix:" + text
	}
	return tunnel.ParseAddress(text)
}
