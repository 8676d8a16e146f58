package agent

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

func TestExpiryWarningStatesItsCause(t *testing.T) {
	now := time.Now()
	in := func(days int) time.Time { return now.Add(time.Duration(days) * 24 * time.Hour) }
	for name, c := range map[string]struct {
		from, until int
		trust       status.Trust
		want        string
		ready       bool
	}{
		"short and new":         {0, 20, status.Trust{}, "", true},
		"short and old":         {-14, 6, status.Trust{}, "parley ca issue node1", true},
		"long":                  {-336, 29, status.Trust{}, "parley ca issue node1", true},
		"limited by the CA":     {0, 5, status.Trust{AuthorityEnd: in(5)}, "the CA of", true},
		"outlives its CA":       {-9, 300, status.Trust{AuthorityEnd: in(-1)}, "the CA of", false},
		"expires before its CA": {-9, -1, status.Trust{AuthorityEnd: in(20)}, "parley ca issue node1", false},
		"renewing":              {-9999, 28, status.Trust{Renews: true}, "", true},
		"overdue":               {-9999, 24, status.Trust{Renews: true, Overdue: true}, "overdue", true},
		"never renewed":         {-9999, -1, status.Trust{Renews: true, Overdue: true}, "parley ca issuer", false},
	} {
		cert := &x509.Certificate{NotBefore: in(c.from), NotAfter: in(c.until)}
		got, err := expiryWarningFor("node1", cert, &c.trust, now).text, checkValidity("node1", cert, &c.trust, now)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") || (err == nil) != c.ready {
			t.Errorf("%s: got warning %q, error %v; want warning %q, ready %v", name, got, err, c.want, c.ready)
		}
	}
}
