package main

import (
	"fmt"
	"os/exec"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// machine starts the systems.
type machine struct {
	*rig.Rig
	server string // its address
}

func (m *machine) run(name string, args ...string) { rig.Run(m.Command(name, args...)) }

func (m *machine) start(name string, args ...string) { m.Start(m.Command(name, args...)) }

// system leads from addr to the server.
type system struct {
	title, addr string
	agents      []agent // the calling one first
}

type agent struct {
	*rig.Process
	atStart int // its peak memory then, in MiB
}

func ready(title, addr string, agents ...agent) *system {
	rig.Await(title, func() bool { return answers(addr) })
	return &system{title, addr, agents}
}

// How agents get their ports.
const (
	byConfiguration = "configuration"
	byCommands      = "commands"
)

func (m *machine) agents(title, by string) *system {
	addr, _ := rig.FreeAddr()
	near, far := "near-"+by, "far-"+by
	var offer, listen string
	if by == byConfiguration {
		offer = fmt.Sprintf("[[port]]\nname = 'load'\nto = %q\n", m.server)
		listen = fmt.Sprintf("[[port]]\nname = 'load'\nnode = %q\nlisten = %q\n", far, addr)
	}
	cluster := m.NewCluster(rig.Secured)
	offering := m.agent(cluster, far, offer)
	calling := m.agent(cluster, near, listen)
	if by == byCommands {
		m.Start(cluster.Command("expose", "--agent", far, "load", m.server)).AwaitOutput("offering")
		addr, _ = rig.FreeAddr() // a socket of the agents may have taken the first one
		m.Start(cluster.Command("connect", "--agent", near, far, "load", "--listen", addr)).AwaitOutput("listening")
	}
	return ready(title, addr, calling, offering)
}

func (m *machine) agent(cluster *rig.Cluster, name, config string) agent {
	a := cluster.StartAgent(rig.AgentConfig{Name: name, Flags: []string{"--config", m.Save(name+".toml", config)}})
	return agent{a.Process, a.PeakMemory()}
}

func (m *machine) ssh() []*system {
	sshd := rig.Must(exec.LookPath("sshd"))
	m.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key")
	far, port := rig.FreeAddr()
	config := m.Save("sshd_config", fmt.Sprintf("ListenAddress %s\nHostKey %s\nAuthorizedKeysFile %[2]s.pub\nStrictModes no\nPidFile none\nAuthenticationMethods publickey\n", far, m.Path("key")))
	m.run(sshd, "-t", "-f", config)
	m.start(sshd, "-D", "-f", config)
	rig.Await("sshd", func() bool { return answers(far) })
	client := func(title string, flags ...string) *system {
		addr, _ := rig.FreeAddr()
		m.start("ssh", append(flags, "-F", "none", "-i", "key", "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=known_hosts",
			"-N", "-L", addr+":"+m.server, "-p", port, "127.0.0.1")...)
		return ready(title, addr)
	}
	return []*system{client("`ssh -L`"), client("`ssh -L`, AES-GCM", "-c", "aes128-gcm@openssh.com")}
}

func (m *machine) socat() []*system {
	m.run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=bench", "-keyout", "tls.key", "-out", "tls.crt")
	const (
		listening = ",bind=127.0.0.1,fork,reuseaddr,nodelay"
		tls       = ",cert=tls.crt,key=tls.key,cafile=tls.crt,commonname=bench"
	)
	pair := func(title, buffer string) *system {
		far, farPort := rig.FreeAddr()
		addr, port := rig.FreeAddr()
		m.start("socat", "-t5", "-b"+buffer, "OPENSSL-LISTEN:"+farPort+listening+tls, "TCP:"+m.server+",nodelay")
		m.start("socat", "-t5", "-b"+buffer, "TCP-LISTEN:"+port+listening, "OPENSSL:"+far+",nodelay"+tls)
		return ready(title, addr)
	}
	return []*system{pair("socat with TLS", "8192"), pair("socat with TLS, 64 KiB", "65536")}
}
