package cluster

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestAdvertisedNameIsResolvedAgain(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var answer atomic.Value
		answer.Store("10.0.0.1")
		n := start(t, "home", withBind("10.0.0.1:7946"), onLAN, func(c *Config) {
			c.Advertise = "home.example"
			c.hooks.lookup = func(context.Context, string, string) (ips []netip.Addr, _ error) {
				for text := range strings.FieldsSeq(answer.Load().(string)) {
					ips = append(ips, netip.MustParseAddr(text))
				}
				if ips == nil {
					return nil, errors.New("no such host")
				}
				return ips, nil
			}
		})
		for _, step := range []struct{ answer, want string }{
			{"", "10.0.0.1:7946"},
			{"127.0.0.1 0.0.0.0 2001:db8::1", "10.0.0.1:7946"},
			{"192.0.2.1 10.0.0.1", "10.0.0.1:7946"},
			{"192.0.2.1", "192.0.2.1:7946"},
		} {
			answer.Store(step.answer)
			time.Sleep(31 * time.Second)
			if n.Addr() != step.want {
				t.Errorf("after the DNS answer %q: got address %s, want %s", step.answer, n.Addr(), step.want)
			}
		}
	})
}
