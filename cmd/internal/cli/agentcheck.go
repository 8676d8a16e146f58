package cli

import (
	"cmp"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/server"
	"github.com/parley-mesh/parley/cmd/internal/shell"
)

// checkAgent checks what reading cfg has not: the tables of other verbs, the node's settings and
// the commands of handlers. It binds and writes nothing, so it works beside the running agent.
func (c *call) checkAgent(cfg agent.Config, handlers []handlerSpec) error {
	path := c.String("config")
	if err := c.typed.CheckConfig(); err != nil {
		return err
	}
	if err := cfg.Check(); err != nil {
		return agent.StartFault(cfg.Cluster, err)
	}
	if err := c.checkHTTP(); err != nil {
		return err
	}
	if addr := c.String("monitor"); addr != "" && addr != "off" {
		if err := server.CheckMonitor(addr, c.StringSlice("monitor-host")); err != nil {
			return usage("--monitor: %v", err)
		}
	}
	for i, h := range handlers {
		if err := shell.Check(c.Context.Context, h.command); err != nil {
			return usage("configuration file %s: %s cannot run: %v", path, handlerTable(i), err)
		}
	}
	for _, w := range cfg.Warnings() {
		c.say("warning: %s", w)
	}
	if cfg.Cluster.Security != nil && len(handlers) > 0 {
		c.say("handlers run as the agent's user, so they can read its key and change its policy")
	}
	c.say("%s is valid: node %s with %s", cmp.Or(path, "the configuration"), cfg.Cluster.Name, counted(len(handlers), "handler"))
	return nil
}

func (c *call) checkHTTP() (err error) {
	cfg := server.HTTPConfig{Addr: c.String("http"), Hosts: c.StringSlice("http-host"), Origins: c.StringSlice("http-origin")}
	if cfg.Addr == "" {
		return nil
	}
	if cfg.Token, err = c.httpToken(); err != nil {
		return err
	}
	if err := cfg.Check(); err != nil {
		return usage("--http: %v", err)
	}
	return nil
}
