package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func firewall(r rule) func(*site) {
	return func(s *site) {
		s.up(5)
		s.drop(r)
	}
}

func altered(change func(*status.Report)) func(*site) {
	return func(s *site) {
		s.up(5)
		s.alter(3, change)
	}
}

func far(roundTrip time.Duration) func(*site) {
	return func(s *site) {
		s.degrade(3, simnet.Fault{Latency: roundTrip / 2})
		s.up(3, s.secured)
	}
}

// withHiddenMember puts node3 behind a firewall, and prevents it from recovering by becoming a leaf.
func withHiddenMember(s *site) {
	s.up(3, s.secured, on(3, func(c *parley.Config) { c.Cluster.Leaf = cluster.LeafNever }))
	s.hide(3)
	time.Sleep(time.Minute)
}

// withLeaf starts two members and the leaf node3.
func withLeaf(s *site) {
	s.up(2, s.secured)
	s.hide(3)
	s.start(3, s.secured)
	time.Sleep(10 * time.Second)
}

func otherKey(s *site) { s.up(3, keyed, on(3, func(c *parley.Config) { c.Cluster.Key = key(2) })) }

func otherAuthority(s *site) {
	s.up(3, on(3, func(*parley.Config) { s.authority = nil }), s.secured)
}

func revoked(s *site) {
	s.up(3, s.secured)
	s.identityFile(1, "revoked", "node:node3")
	s.identityFile(2, "revoked", "node:node3")
}

func expiringCA(lifetime time.Duration) func(*site) {
	return func(s *site) {
		var err error
		s.authority, err = pki.NewAuthority("shop", pki.AuthorityConfig{Lifetime: lifetime})
		s.check(err)
		s.up(3, s.secured)
		time.Sleep(time.Minute)
	}
}

// chartered makes three nodes report a charter. The report of node3 is the latest, and is modified by change. node4
// is a temporary node.
func chartered(change func(*status.Trust)) func(*site) {
	return func(s *site) {
		s.up(3, s.secured)
		signed := time.Now().Add(-time.Hour)
		for i := range s.nodes {
			s.alter(i, func(r *status.Report) {
				r.ValidFrom, r.Expires = time.Unix(0, 0), signed.Add(28*24*time.Hour)
				r.Trust = &status.Trust{Charter: "new", Signed: signed.Add(time.Duration(i)), PublishedPolicy: "all", Renews: true, Issuers: []string{"node1", "node2"}}
				if i == 3 {
					change(r.Trust)
				}
			})
		}
		s.start(4, s.secured, on(4, func(c *parley.Config) { c.Cluster.Observer = true }))
	}
}

func fillOutbox(s *site, messages int) {
	s.up(3, on(3, func(c *parley.Config) {
		c.DataDir, c.Outbox.MaxBytes, c.Outbox.MaxMessage = s.TempDir(), 100_000, 50_000
	}))
	for range messages {
		_, err := s.nodes[3].Outbox.Put(s.Context(), "archive", "logs", make([]byte, 44_000), outbox.Options{})
		s.check(err)
	}
}

// mergeTwins joins two clusters that each have a node3.
func (s *site) mergeTwins(options ...option) {
	options = append([]option{
		on(4, func(c *parley.Config) { c.Seeds = nil }),
		on(5, func(c *parley.Config) { c.Name, c.Seeds = "node3", []string{"127.1.0.4:7946"} }),
	}, options...)
	s.up(3, options...)
	time.Sleep(time.Second)
	s.start(4, options...)
	s.start(5, options...)
	_, err := s.nodes[4].Cluster.Join(s.Context(), s.nodes[1].Addr())
	s.check(err)
	testwait.Receive(s, "the later twin stops", s.nodes[5].Cluster.Done())
}

// faults are injected one at a time. want must match the only finding, in the format of rows.
var faults = []struct {
	name  string
	from  int // the examining node; default 1
	plant func(*site)
	want  string
}{
	{"TCP, one way", 0, firewall(func(from, to int, port string) bool { return from == 2 && to == 4 && port == "gossip" }),
		`WARN gossip_tcp There is no direct route from node2 to node4 .* INPUT -s 127.1.0.2 -p tcp .* 7946`},
	{"TCP, both ways", 0, firewall(func(from, to int, port string) bool { return from*to == 3 && port == "gossip" }),
		`WARN gossip_tcp .* between node1 and node3 `},
	{"TCP, from all", 0, firewall(func(_, to int, port string) bool { return to == 4 && port == "gossip" }),
		`FAIL gossip_tcp .* from node1, node2, node3 and node5 to node4 .* INPUT`},
	{"TCP, to all", 0, firewall(func(from, _ int, port string) bool { return from == 1 && port == "gossip" }),
		`FAIL gossip_tcp .* from node1 to node2, node3, node4 and node5 .* OUTPUT`},
	{"UDP", 0, firewall(func(_, to int, port string) bool { return to == 4 && port == "udp" }),
		`WARN gossip_udp .* between node4 and node1, node2, node3 and node5 .* seconds late.* -p udp .* 7946`},
	{"one link", 0, firewall(func(from, to int, _ string) bool { return from*to == 10 }), `WARN cut_off .* between node2 and node5 .* All messages arrive, through node`},
	{"small MTU", 0, func(s *site) { s.up(5, s.secured); s.narrow.Store(4) },
		`WARN mtu Packets over 1280 bytes are lost between node4 and node1, node2, node3 and node5 .* --mtu 1280`},
	{"small MTU, and TCP stalls", 0, func(s *site) { s.up(5); s.narrow.Store(4); s.mute(4) },
		`FAIL mtu Packets over 1280 bytes .* between node4 .* interface on node4.* ip link set dev DEVICE mtu 1280`},
	{"long link", 0, far(600 * time.Millisecond), `NOTE long_link node3 is on a high-latency link to node1 and node2: a round trip takes 600ms .* PARLEY_TIMEOUT=17s`},
	{"very long link", 0, far(1500 * time.Millisecond), `NOTE long_link node3 is on a high-latency link .* 1.5s`},
	{"very long link, from inside", 3, far(1500 * time.Millisecond), `NOTE long_link node3 is on a high-latency link .* 1.5s`},
	{"very long link, to a temporary node", 4, func(s *site) {
		s.up(3, s.secured)
		s.degrade(4, simnet.Fault{Latency: 750 * time.Millisecond})
		s.start(4, s.secured, on(4, func(c *parley.Config) { c.Cluster.Observer = true }))
		s.kill(3)
		time.Sleep(time.Second)
	}, `FAIL node_failed node3 has failed`},
	{"leaf", 0, withLeaf, `NOTE leaf node3 is a leaf: a firewall blocks its port .* through node[12] and node[12].* iptables -I INPUT -p tcp --dport 7946`},
	{"leaf, from inside", 3, withLeaf, `NOTE leaf node3 is a leaf: a firewall`},
	{"absent leaf", 0, func(s *site) { withLeaf(s); s.cut(3) }, `NOTE leaf_away node3 is away . Such a leaf is asleep`},
	{"absent leaf, seen by a temporary node", 4, func(s *site) {
		withLeaf(s)
		s.kill(3)
		time.Sleep(time.Minute)
		s.start(4, s.secured, on(4, func(c *parley.Config) { c.Cluster.Observer = true }))
	}, `NOTE leaf_away node3 is away . Such a leaf is asleep`},
	{"leaf without a home", 3, func(s *site) { withLeaf(s); s.cut(3) }, `FAIL leaf_homes The leaf node3 has no home .* The last attempt, at node[12]: no response`},
	{"leaf that loses its homes during the examination", 3, func(s *site) { withLeaf(s); s.degrade(3, simnet.Fault{Cut: true}) },
		`FAIL leaf_homes The leaf node3 has no home`},
	{"leaf behind a captive portal", 3, leafBehindPortal, `FAIL leaf_homes .* a captive portal .* Log in`},
	{"leaf that expires asleep", 0, leafExpiresAsleep, `FAIL certificate_refused The certificate of node3 .* expired`},
	{"leaf with a small MTU", 0, narrowLeaf, `FAIL mtu Large packets .* between node3 and node1 .* mtu 1280`},
	{"leaf with a small MTU, from inside", 3, narrowLeaf, `FAIL mtu Large packets .* between node3 and node1 and node2 `},
	{"web server at a member's address", 0, func(s *site) { s.up(3, s.secured); s.tamper(2, 3, asPortal) },
		`WARN handshake .* node2 connects to 127.1.0.3:7946.* web server .* through node1`},
	{"PROXY protocol", 0, balancerWithProxyProtocol, `WARN proxy_protocol A load balancer at 127.1.0.3 `},
	{"PROXY protocol, from outside", 3, balancerWithProxyProtocol, `FAIL seed .* Disable the PROXY protocol`},
	{"member behind a firewall", 0, withHiddenMember,
		`FAIL node_failed node3 cannot be dialed .* parley doctor --agent node3`},
	{"member behind a firewall, from inside", 3, withHiddenMember,
		`FAIL unreachable node3 cannot be dialed: a firewall blocks its port . node1 and node2 could not dial`},
	{"just killed", 0, func(s *site) { s.up(5); s.kill(4) }, `FAIL node_failed node4 has failed .* the process has exited`},
	{"killed, seen by a temporary node", 6, func(s *site) {
		s.up(5)
		s.kill(4)
		time.Sleep(time.Minute)
		s.start(6, on(6, func(c *parley.Config) { c.Cluster.Observer = true }))
	}, `FAIL node_failed node4 has failed .* the process has exited`},
	{"partition", 0, func(s *site) {
		s.up(5, func(i int, c *parley.Config) { c.Cluster.Tags = map[string]string{"rack": fmt.Sprint(i / 4)} })
		s.cut(4)
	}, `FAIL node_failed node4 and node5 are unreachable .* rack=1`},
	{"partition, from inside", 3, func(s *site) { s.up(3); s.cut(3) }, `FAIL node_failed node3 cannot reach node1 and node2 `},
	{"split", 0, func(s *site) { splitPair(s); time.Sleep(convergeTime) },
		`FAIL split The cluster is split: node2 is disconnected from node3 .* parley join --agent node2 127.1.0.3:7946`},
	{"missing member", 0, altered(expectsUnlisted), `FAIL node_missing node9 is missing .* node3 expects node9.* no answer.* run this on node3: .* --forget --name node9`},
	{"another key", 2, otherKey, `FAIL gossip_key A node at 127.1.0.3 has a different gossip key . node1 `},
	{"another key, from inside", 3, otherKey, `FAIL gossip_key node3 and its seed 127.1.0.1:7946 have different`},
	{"another key, with identities", 0, func(s *site) {
		s.up(3, s.secured)
		for _, n := range s.nodes {
			s.check(friend.Of(n).Keys().Close()) // otherwise they would agree on a key automatically
		}
		s.check(s.nodes[3].Cluster.Keys().Replace(time.Now(), key(2)))
	}, `FAIL gossip_key node3 has a different gossip key .* parley keys list`},
	{"no key", 0, func(s *site) { s.up(2, keyed); s.start(3) }, `WARN gossip_key A node at 127.1.0.3 has no gossip key`},
	{"revoked", 0, revoked, `NOTE certificate_refused node3 is revoked, and rejected by node1 and node2 .* No action is needed.* parley ca issue node3`},
	{"just revoked, from inside", 3, revoked, `FAIL certificate_refused The certificate of node3 is rejected by node[12] `},
	{"revoked, from inside", 3, func(s *site) { revoked(s); time.Sleep(time.Minute) }, `FAIL certificate_refused The certificate of node3 is rejected by node[12] `},
	{"revoked by some", 0, func(s *site) {
		s.up(4, s.secured)
		s.identityFile(1, "revoked", "node:node9")
		s.identityFile(3, "revoked", "# lost\r\nnode:node9\r\n")
	}, `FAIL revocation node2 and node4 have a different revocation list than node1 and node3 . .* 1 revocation\.`},
	{"revoked, beside a node without reports", 0, func(s *site) {
		s.up(3, s.secured)
		for i := range s.nodes {
			s.identityFile(i, "revoked", "node:node9")
		}
		s.check(friend.Of(s.nodes[3].Mail).Reserve("$status", nil))
	}, `WARN revocation The revocation list of node3 is unknown`},
	{"misspelt policy", 0, func(s *site) {
		s.up(3, s.secured)
		s.identityFile(2, "policy", "node:worker-* enter payments,billing")
		s.identityFile(3, "policy", "node:worker-* enter 'payments'")
	}, `WARN protection A security setting of node2 and node3 .* line 1 of the policy has a malformed name after enter\. .* --check`},
	{"policy that allows too much", 0, func(s *site) {
		s.up(2, s.secured)
		s.identityFile(1, "policy", "node:* * * !deploy")
		s.identityFile(2, "policy", "node:* * * !deploy")
	}, `WARN policy_excess The policy of node1 and node2 allows too much .* line 1 of the policy .* --check`},
	{"key alone", 0, altered(func(r *status.Report) { r.Warnings = []string{"a gossip key protects only the member list"} }),
		`WARN protection node3 accepts messages from hosts without the gossip key .* parley ca issue`},
	{"another authority", 0, otherAuthority, `^NOTE certificate_refused An unknown node called node3 is rejected by node1 .* authority.* parley ca issue node3`},
	{"another authority, from inside", 3, otherAuthority, `FAIL certificate_refused node3 and its seed`},
	{"certificate ends", 0, func(s *site) {
		s.up(2, s.secured, on(2, func(c *parley.Config) { s.issue(c, 72*time.Hour) }))
		s.wantHealthy("with a short certificate that is new")
		s.alter(2, func(r *status.Report) { r.ValidFrom = r.Expires.Add(-10 * 24 * time.Hour) })
	}, `WARN certificate_expiry The certificate of node2 expires in 3 days .* parley ca issue node2`},
	{"authority ends", 0, expiringCA(5 * 24 * time.Hour), `WARN authority_expiry The CA of node1, node2 and node3 expires in 5 days .* parley ca init`},
	{"authority has ended", 0, expiringCA(30 * time.Second), `FAIL authority_expiry The CA of node1 expired`},
	{"missed policy", 0, func(s *site) {
		s.up(3, s.secured)
		s.identityFile(1, "policy", "node:* * *")
		s.identityFile(2, "policy", "# all\r\nnode:*  *  *")
	}, `NOTE policy_drift .* node3 has none.*; node1 and node2 have`},
	{"policy beside the published one", 4, chartered(func(t *status.Trust) { t.LocalPolicy = "own" }), `NOTE policy_drift node3 has a local policy file in addition`},
	{"old charter", 4, chartered(func(t *status.Trust) {
		t.Charter, t.Signed, t.PublishedPolicy = "old", t.Signed.Add(-time.Hour), ""
	}), `FAIL charter node3 does not have the charter of node1 and node2 .* a different policy`},
	{"charter without its key", 4, chartered(func(t *status.Trust) { t.LacksGossipKey = true }), `WARN charter node3 does not have the charter's gossip key`},
	{"forked charter", 4, chartered(func(t *status.Trust) { t.Forked = true }), `WARN charter Two copies`},
	{"contested name", 4, chartered(func(t *status.Trust) { t.Contested = []string{"node9"} }), `FAIL charter .* node9 was used twice .* parley ca invite node9`},
	{"no issuer", 4, chartered(func(t *status.Trust) { t.Issuers = []string{"node9"} }), `WARN issuer No issuer is reachable . node9 may be stopped.* parley ca issuer`},
	{"one issuer", 4, chartered(func(t *status.Trust) { t.Issuers = []string{"node1"} }), `NOTE issuer node1 is the only issuer .* parley ca issuer node2`},
	{"overdue renewal", 4, chartered(func(t *status.Trust) {
		t.Overdue, t.RenewalError = true, "node1: timeout"
	}), `WARN certificate_expiry The certificate renewal of node3 is overdue .* node1: timeout`},
	{"clock", 0, altered(shift(-time.Minute)), `WARN clock The clock of node3 is 60 seconds behind`},
	{"own clock", 0, func(s *site) {
		s.up(3)
		s.alter(2, shift(-time.Hour))
		s.alter(3, shift(-time.Hour))
	}, `WARN clock The clock of node1 is 60 minutes ahead`},
	{"seed", 0, func(s *site) {
		s.up(5, on(3, func(c *parley.Config) { c.Seeds = append(c.Seeds, "127.1.0.1:7964") }))
	}, `WARN seed The seed 127.1.0.1:7964 of node3 does not respond .* refused`},
	{"seed that leads to the node itself", 0, func(s *site) {
		s.net.Balance(netip.MustParseAddrPort("127.2.0.1:7946"), cluster.DefaultPort, s.net.Start(netip.MustParseAddr("127.1.0.1")).Host())
		s.start(1, on(1, func(c *parley.Config) { c.Seeds = []string{"127.2.0.1:7946"} }))
	}, `FAIL seed The seed 127.2.0.1:7946 of node1 has led only to .* other nodes behind .* --advertise`},
	{"silent seed", 0, func(s *site) {
		s.up(5, on(3, func(c *parley.Config) { c.Seeds = append(c.Seeds, "127.1.0.99") }))
		time.Sleep(10 * time.Second)
	}, `WARN seed The seed 127.1.0.99 of node3 does not respond`},
	{"one name twice", 0, func(s *site) { s.mergeTwins() }, `FAIL name_twice .* node3 .* 127.1.0.3:7946 .* 127.1.0.5:7946`},
	{"one identity twice", 0, func(s *site) { s.mergeTwins(s.secured) }, `FAIL name_twice .* node3 .* 127.1.0.3:7946 .* 127.1.0.5:7946.* cloned.* parley ca issue NEW-NAME`},
	{"no listener", 0, func(s *site) {
		s.up(5)
		_ = s.nodes[2].Mail.Send(s.Context(), "node4", "oders", nil)
		s.check(s.nodes[2].Mail.Push(s.Context(), "node4", "oders", nil))
	}, `FAIL no_listener The topic oders has no listener on node4 . 2 .* from node2.* --topic oders`},
	{"no listener, for a group", 0, func(s *site) {
		s.up(3, on(3, func(c *parley.Config) { c.Handler = unicast.NewMux() }))
		s.check(s.nodes[3].Enter("pool"))
		time.Sleep(5 * time.Second)
		for range 2 {
			_ = s.nodes[2].Mail.Send(s.Context(), "@pool", "oders", nil)
		}
	}, `FAIL no_listener The topic oders has no listener on node3 .*it is in @pool.* add --group`},
	{"limit", 0, func(s *site) { fillOutbox(s, 2) }, `WARN limit node3 is at 8\d % of its limit outbox_bytes .* parley outbox --agent`},
	{"outbox", 0, func(s *site) { fillOutbox(s, 1); time.Sleep(stuckTime) }, `WARN outbox_stuck .* node3 cannot deliver to archive`},
	{"outbox, for a group", 0, func(s *site) {
		s.up(3, stores(s, 1), on(3, func(c *parley.Config) { c.Handler = unicast.NewMux() }))
		s.check(s.nodes[3].Enter("pool"))
		s.put("@pool", outbox.Options{})
		time.Sleep(stuckTime)
	}, `WARN outbox_stuck .* node1 cannot deliver to @pool .* no member accepts.* --node @pool`},
	{"dead letter", 0, func(s *site) {
		s.up(3, stores(s, 1))
		s.put("archive", outbox.Options{TTL: time.Second})
	}, `WARN dead_letters The outbox of node1 has 1 dead letter .* --dead`},
	{"failing handler", 0, failingPool, `FAIL handler_failing The handler for job on node2 and node3 fails .* 10 attempts .* no database\. .* parley info node2`},
	{"failing handler, idle since", 0, func(s *site) { failingPool(s); time.Sleep(time.Minute) }, `FAIL handler_failing .* That was 1m.* ago`},
	{"failing job", 0, func(s *site) {
		s.up(3, stores(s, 1), handles(func() error { return errors.New("bad input") }))
		s.check(s.nodes[2].Enter("pool"))
		s.put("@pool", outbox.Options{})
		time.Sleep(20 * time.Second)
	}, `WARN job_failing The handler for job on node2 keeps failing a stored job .* bad input\. .* parley outbox ls`},
	{"not now", 0, func(s *site) {
		s.up(3, stores(s, 1), handles(func() error { return fmt.Errorf("no database: %w", outbox.ErrNotNow) }))
		s.put("node3", outbox.Options{})
		time.Sleep(15 * time.Second)
	}, `WARN handler_not_now The handler for job on node3 .* no database`},
	{"crashing worker", 0, func(s *site) {
		s.up(3)
		s.reportHandler(3, status.Handler{Worker: true, Topics: []string{"job"}, Groups: []string{"@pool"}, Down: true, LastCrash: "Traceback:\n  no module"})
		friend.Of(s.nodes[3]).Status().NoListener("node1", "job")
	}, `FAIL handler_crashing The worker for job in @pool on node3 keeps crashing .* Traceback: no module`},
	{"frozen client with jobs", 0, func(s *site) {
		s.up(3)
		s.reportHandler(3, status.Handler{Topics: []string{"job"}, Groups: []string{"@pool"}, Running: 4, Trouble: "frozen"})
	}, `FAIL handler_frozen The handler for job in @pool on node3 is frozen .* It holds 4 messages`},
	{"frozen idle client", 0, func(s *site) {
		s.up(3)
		s.reportHandler(3, status.Handler{Topics: []string{"job"}, Trouble: "frozen"})
	}, `WARN handler_frozen The handler for job on node3 is frozen`},
	{"full queue", 0, func(s *site) {
		s.up(3)
		s.reportHandler(3, status.Handler{Topics: []string{"log"}, Trouble: "full"})
	}, `WARN handler_full The handler for log on node3 is not keeping up`},
	{"overloaded node", 0, func(s *site) { s.overload("node3") }, `WARN overload node3 is overloaded . 4 calls on orders .* parley info node3`},
	{"missed broadcasts", 0, (*site).missBroadcasts, `WARN broadcasts_missed node3 has missed \d+ broadcasts? .* Reload any state on node3`},
	{"overloaded group", 0, func(s *site) { s.overload("@api") }, `WARN overload @api is overloaded . 4 calls on orders .* parley groups @api`},
	{"starting worker", 0, func(s *site) {
		s.up(3)
		s.reportHandler(3, status.Handler{Worker: true, Topics: []string{"job"}, Starting: 2})
	}, `NOTE handler_starting The worker for job on node3 is starting`},
	{"refused reload", 0, func(s *site) {
		s.up(3)
		friend.Of(s.nodes[3]).Status().SetReload(func() status.Reload { return status.Reload{Time: time.Now(), Refused: true, Error: "a secret"} })
	}, `WARN reload node3 rejected its last reload .* new one\. \| .* parley reload`},
	{"options of a map", 0, func(s *site) {
		s.up(3)
		for i := 1; i <= 3; i++ {
			friend.Of(s.nodes[i]).Status().SetMaps(func() []status.Map { return []status.Map{{Name: "flags"}, {Name: "online", Owned: i < 3}} })
		}
	}, `FAIL map_options The map online .* node3 holds it without options.* parley map`},
	{"options of a program's map", 0, altered(func(r *status.Report) { r.Maps = []status.Map{{Name: "m", Conflict: "node2 differs"}} }), `FAIL map_options .*node2 differs`},
	{"full map", 0, altered(func(r *status.Report) { r.Limits = []meter.Limit{{Name: "state_bytes", Used: 9, Max: 10}} }), `WARN limit .* maximum age.* parley map`},
	{"port without a program", 0, altered(func(r *status.Report) { r.Exposed = []status.Exposed{{Name: "web"}, {Name: "ssh", Down: "refused"}} }), `FAIL port_down .* port ssh of node3 .* refused`},
	{"policy", 0, forbiddenSend, `WARN policy The policy of node2 denies send messages from node1 on topic payroll .* node:node1 send payroll`},
	{"disk", 0, altered(func(r *status.Report) { r.Disk = status.Disk{Free: 50 << 20, Size: 1 << 30} }), `WARN disk .* node3 is nearly full .* 50 of 1024 MiB`},
	{"disabled outbox", 2, removedOutbox, `FAIL store_failing The outbox of node1 is disabled .* removed .* On node1, restart the node`},
	{"misspelled outbox host", 2, outboxesAt("nod2", "nod2"), `FAIL shared_outbox The shared outbox at nod2 is unavailable .* No node has that name`},
	{"outbox host without the flag", 2, outboxesAt("node2", ""), `FAIL shared_outbox .* does not host one`},
	{"two outbox hosts", 2, outboxesAt("node1", "node2"), `FAIL shared_outbox There are separate shared outboxes`},
	{"denied outbox server", 0, workerPolicy(4, "work", "node:node1 outbox work\nnode:node2 outbox work"), `WARN outbox_policy .* node:node3 outbox work`},
	{"stopped replica", 0, replicated(replicas("node1", 0, "current", "current", "stopped"), oldList, oldList, oldList),
		`FAIL outbox_server The outbox replica of node3 has stopped .* cannot write 'log'.* one more server fails.* replace the disk`},
	{"lagging replica", 0, replicated(replicas("node1", 0, "current", "current", "lagging"), oldList, oldList, oldList),
		`WARN outbox_redundancy .* no redundancy . node3 is lagging`},
	{"lost majority", 0, replicated(replicas("", 0, "current", "joining", "missing"), oldList, oldList),
		`FAIL outbox_leader .* lost its majority .* Bring back node2 and node3 .* stop node1 and run parley outbox recover`},
	{"failing writes", 0, altered(func(r *status.Report) { r.Stores = []status.Store{{Name: "inbox", WriteError: "input/output error"}} }),
		`FAIL store_failing Writes to the inbox of node3 are failing .* input/output error`},
	{"damaged map", 2, func(s *site) {
		dir := s.TempDir()
		s.check(os.Mkdir(dir+"/maps", 0o700))
		s.check(os.WriteFile(dir+"/maps/flags.plain.damaged-1", nil, 0o600))
		s.up(2, storesIn(dir))
	}, `WARN store_damaged The map storage of node1 was damaged .*/maps/flags.plain.damaged-1.* mv `},
	{"damaged records", 0, altered(func(r *status.Report) { r.Stores = []status.Store{{Name: "outbox", Damaged: 1, Vanished: 2}} }),
		`WARN store_damaged The outbox of node3 has lost 2 messages .* restart`},
	{"descriptors", 0, altered(func(r *status.Report) { r.Files = status.Files{Open: 900, Max: 1024} }), `FAIL file_descriptors node3 .* 900 of 1024`},
	{"versions", 0, altered(func(r *status.Report) { r.Version = "v9.0.0" }), `WARN versions node3 runs a different version .* node3 runs v9.0.0`},
	{"versions without a commit", 0, altered(func(r *status.Report) { r.Version = "devel" }),
		`WARN versions node3 runs a different version .* node3 runs devel`},
	{"node that is too old", 0, altered(func(r *status.Report) {
		r.Rejections = []status.Rejection{{Name: "old", Cause: wiretext.CauseTooOld, Reason: "runs Parley 0.5 or older"}}
	}), `WARN versions old was refused because of its version .* old runs Parley 0.5 or older`},
	{"loopback address", 0, advertisesLoopback, `WARN advertise node3 advertises 127.1.0.3:7946, which other hosts cannot use .* --advertise`},
	{"oversized report", 0, altered(func(r *status.Report) { r.Seeds = make([]status.Seed, 100) }), `WARN no_report node3 .* 100 entries`},
}

func shift(d time.Duration) func(*status.Report) {
	return func(r *status.Report) { r.Begun, r.Finished = r.Begun.Add(d), r.Finished.Add(d) }
}

func rows(v View) (all string) {
	for _, f := range slices.Concat(v.Findings, v.Notes) {
		all += Plain(fmt.Sprintln(f.Result, f.Code, f.Title, "|", f.Why, "|", f.Do, "|", f.Command))
	}
	return all
}

func TestEachFaultYieldsExactlyOneFinding(t *testing.T) {
	testwait.Heavy(t)
	for _, fault := range faults {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(s *site) {
				fault.plant(s)
				time.Sleep(2 * time.Second)
				v := s.examine(cmp.Or(fault.from, 1), Query{})
				if len(v.Findings) > 0 { // a fault in one node's policy also causes policy drift
					v.Notes = slices.DeleteFunc(v.Notes, func(f Finding) bool { return f.Code == "policy_drift" })
				}
				if all := slices.Concat(v.Findings, v.Notes); len(all) != 1 || all[0].Command == "" || !regexp.MustCompile("^"+fault.want).MatchString(rows(v)) {
					s.Errorf("got\n%swant only %s", rows(v), fault.want)
				}
			})
		})
	}
}

func TestEveryCheckIsTestedAndDocumented(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/operations/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	planted := make(map[string]bool)
	for _, fault := range faults {
		planted[strings.Fields(fault.want)[1]] = true
	}
	for _, c := range checks {
		if documented := strings.Contains(string(manual), name(c.code)); !documented || !planted[c.code] {
			t.Errorf("%s: got documented=%v and tested=%v, want both", c.code, documented, planted[c.code])
		}
	}
}

func (s *site) wantHealthy(when string) View {
	s.Helper()
	v := s.examine(1, Query{})
	if len(v.Findings) > 0 || v.Reach != nil || v.Pending > 0 || len(v.Passed) != len(checks) {
		s.Fatalf("%s: %s %+v\n%s", when, v.Summary, v.Reach, rows(v))
	}
	return v
}

func TestNoFalseFindings(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(5)
		for _, m := range s.wantHealthy("at first").Members {
			if m.Version == "" || !m.Self && (m.Median < 1 || m.Median > 2) { // the simulated network's round trip
				s.Errorf("got %+v, want a version and a round trip of 1 to 2 ms", m)
			}
		}
		s.check(s.nodes[4].Shutdown(s.Context()))
		s.kill(3)
		s.start(6, on(6, func(c *parley.Config) { c.Name = "node3" }))
		time.Sleep(20 * time.Second)
		if v := s.wantHealthy("after a leave and a move"); len(v.Flows) > 0 {
			s.Errorf("status queries show as traffic: %v", v.Flows)
		}
	})
}

func TestOnePortIsEnough(t *testing.T) {
	simulate(t, func(s *site) {
		s.drop(func(_, _ int, port string) bool { return port == "data" })
		s.up(3)
		s.wantHealthy("with only the gossip port open")
	})
}

func TestMTUFindingClearsWithSmallerPackets(t *testing.T) {
	simulate(t, func(s *site) {
		s.narrow.Store(2)
		s.up(3, s.secured, func(_ int, c *parley.Config) { c.Cluster.MTU = tunnelMTU })
		s.wantHealthy("with smaller packets")
	})
}

func TestPacketLossIsNotReportedAsASmallMTU(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(5)
		s.degrade(3, simnet.Fault{Loss: 0.05})
		for range 20 {
			time.Sleep(2 * time.Second)
			if found := rows(s.examine(1, Query{})); strings.Contains(found, " mtu ") {
				s.Fatal(found)
			}
		}
	})
}

func TestKeyFindingClearsWithTheRightKey(t *testing.T) {
	simulate(t, func(s *site) {
		otherKey(s)
		s.kill(3)
		time.Sleep(time.Second)
		s.start(3, keyed)
		s.wantHealthy("with the right key")
	})
}

func TestForgettingARevokedNodeClearsItsFinding(t *testing.T) {
	simulate(t, func(s *site) {
		revoked(s)
		s.kill(3)
		time.Sleep(time.Second)
		_, err := s.nodes[1].Cluster.Forget("node3")
		s.check(err)
		s.wantHealthy("after the remedy")
	})
}

func TestRelayedLinkIsReportedOnlyForItsNodes(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(5)
		s.drop(func(from, to int, port string) bool { return from == 1 && to == 5 && port == "gossip" })
		v := s.examine(1, Query{Node: "node5"})
		const want = "&{[[node1] [node2 node3 node4] [node5]] [[unknown direct relayed] [direct direct direct] [direct direct unknown]]}"
		if fmt.Sprint(v.Reach) != want || len(v.Findings) != 1 || v.Members[4].Via == "" {
			s.Errorf("%v %+v\n%s", v.Reach, v.Members[4], rows(v))
		}
		if v := s.examine(1, Query{Node: "node2"}); len(v.Findings) > 0 {
			s.Errorf("about node2: %s", rows(v))
		}
		var steps []string
		_, err := s.nodes[1].Mail.Ping(s.Context(), "node5", unicast.Trace(func(step, _ string, err error) { steps = append(steps, fmt.Sprint(step, " ", err == nil)) }))
		if err != nil || !slices.Contains(steps, "relay true") {
			s.Errorf("trace: %q, %v", steps, err)
		}
		s.firewall.Store(nil)
		time.Sleep(2 * time.Second)
		s.wantHealthy("with the port open")
	})
}

func TestFlowsAreKeptFor15Minutes(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(1)
		node := s.nodes[1]
		for range 3 {
			_ = node.Mail.Send(s.Context(), "node1", "oders", nil)
		}
		time.Sleep(3 * time.Second)
		if flows := friend.Of(node).Status().Flows(); len(flows) != 2 || flows[1].Outcome != "no_listener" || flows[1].Counts[status.Steps-1] != 3 || flows[1].Rate != 1 {
			s.Fatalf("at first: %v", flows)
		}
		time.Sleep(15*time.Minute - status.Step)
		if flows := s.wantHealthy("much later").Flows; len(flows) != 2 || flows[0].Counts != [status.Steps]uint64{3} || flows[0].Rate != 0 {
			s.Fatalf("in the last step: %v", flows)
		}
		time.Sleep(status.Step)
		if flows := friend.Of(node).Status().Flows(); flows != nil {
			s.Fatalf("after 15 minutes: %v", flows)
		}
	})
}

func TestReportsRespectThePolicy(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(2, s.secured)
		s.identityFile(2, "policy", "node:node1 send public")
		friend.Of(s.nodes[2]).Status().NoListener("node9", "public")
		friend.Of(s.nodes[2]).Status().NoListener("node9", "payroll")
		if unheard := s.examine(1, Query{Gather: true}).Reports["node2"].Unheard; len(unheard) != 1 || unheard[0].Topic != "public" {
			s.Errorf("node1 learns of %v", unheard)
		}
	})
}

// Viewers share their queries, and sampling the links still finds a closed port.
func TestLargeCluster(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		size := testwait.Size(20, 60)
		s.up(size)
		s.drop(func(_, to int, port string) bool { return to == 7 && port == "udp" })
		x := NewExaminer(s.nodes[1], "")
		defer x.Close()
		for range 50 {
			x.Examine(s.Context(), Query{Live: true})
		}
		if dials := s.nodes[1].Mail.Stats().Dials; dials > liveBatch {
			s.Errorf("50 views dialed %d nodes", dials)
		}
		v := x.Examine(s.Context(), Query{Gather: true})
		if len(v.Reports) != size || len(v.Reports["node2"].Links) != 16 || len(v.Findings) != 1 || v.Findings[0].Nodes[0] != "node7" {
			s.Errorf("%s\n%s", v.Summary, rows(v))
		}
	})
}

func TestFarLeaf(t *testing.T) {
	testwait.Heavy(t)
	for _, roundTrip := range []time.Duration{600 * time.Millisecond, 1500 * time.Millisecond} {
		simulate(t, func(s *site) {
			s.degrade(3, simnet.Fault{Latency: roundTrip / 2})
			withLeaf(s)
			for _, from := range []int{1, 3} {
				v := s.examine(from, Query{Node: "node3"})
				want := fmt.Sprintf(`^NOTE long_link node3 is on a high-latency link .* takes %v .*\nNOTE leaf node3 is a leaf: a firewall .*\n$`, roundTrip)
				if !regexp.MustCompile(want).MatchString(rows(v)) {
					s.Errorf("from node%d, at %v:\n%s", from, roundTrip, rows(v))
				}
			}
			time.Sleep(2 * time.Minute)
			if v := s.examine(2, Query{}); len(v.Findings) > 0 || len(v.Notes) != 2 {
				s.Errorf("of the whole cluster, at %v:\n%s", roundTrip, rows(v))
			}
		})
	}
}

// Many leaves are summarized in one row, and examining each takes only a few connections.
func TestManyLeaves(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		const members = 3
		last := members + testwait.Size(maxDialBacks+2, 100)
		s.up(members, s.secured)
		for i := members + 1; i <= last; i++ {
			s.hide(byte(i))
			s.start(i, s.secured)
		}
		time.Sleep(10 * time.Second)
		begun, before := time.Now(), s.net.Counts().Dials
		v := s.examine(1, Query{})
		took, dials := time.Since(begun), s.net.Counts().Dials-before
		s.Logf("%d nodes: %v, %d dials", last, took, dials)
		if len(v.Findings) > 0 || len(v.Notes) != 1 || len(v.Notes[0].Nodes) != last-members || took > time.Second || dials > 8*last {
			s.Errorf("%s\n%s", v.Summary, rows(v))
		}
		if v := s.examine(last, Query{}); len(v.Findings) > 0 || len(v.Notes) != 2 || v.Pending > 0 || !strings.Contains(v.Summary, "not queried") {
			s.Errorf("from a leaf: %s\n%s", v.Summary, rows(v))
		}
		if v := s.examine(1, Query{Node: "node9"}); len(v.Notes) != 1 || !strings.Contains(rows(v), "node9 is a leaf: a firewall") {
			s.Errorf("about one leaf: %s", rows(v))
		}
	})
}

// hostile contains characters that are special in HTML, shells, terminals and the sentences of a View.
const hostile = "<img src=x onerror=alert(1)>`$(id)\x1b[2J\u202e"

func hostileReport(r *status.Report) {
	r.Version = hostile
	r.Unheard = []status.Unheard{{Topic: hostile, From: hostile, Messages: 2, Last: r.Begun}}
	r.Seeds = []status.Seed{{Addr: hostile, Error: hostile}, {Addr: "exec:reboot"}}
	r.Handlers = []status.Handler{{Topics: []string{hostile}, Groups: []string{hostile}, Trouble: status.Failing, LastFailure: hostile}}
	r.Forbidden = []status.Forbidden{{From: hostile, Kind: hostile, Topic: hostile}}
	r.Rejections = []status.Rejection{{Name: hostile, Cause: "certificate", Reason: hostile}}
}

func TestTextFromOtherNodesIsEscaped(t *testing.T) {
	simulate(t, func(s *site) {
		altered(hostileReport)(s)
		v := s.examine(1, Query{})
		for _, f := range v.Findings {
			if strings.ContainsAny(f.Command, "<`$\x1b") || strings.Contains(f.Command, "exec:") || strings.Contains(f.Title+f.Why+f.Do, ">`$") {
				s.Errorf("the finding contains unescaped text: %+q", f)
			}
		}
		if len(v.Findings) != 6 {
			s.Errorf("got %q, want 6 findings", rows(v))
		}
	})
}
