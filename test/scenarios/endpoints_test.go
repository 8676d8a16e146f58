package scenarios

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// A URL that a node advertises for another protocol is never dialed as SP, even if an SP transport has the same
// scheme.
func TestForeignURLIsNotDialedAsSP(t *testing.T) {
	for _, endpoint := range []string{"http://0.0.0.0:1/api", "ws://0.0.0.0:1", "inproc://0.0.0.0", "0.0.0.0:1"} {
		t.Run(endpoint, func(t *testing.T) {
			c := parleytest.New(t)
			client, server := c.Start(parley.Config{Name: "client"}), c.Start(parley.Config{Name: "server"})
			for _, service := range []string{"prices/rep", unicast.ServiceRep} {
				if err := server.Cluster.Advertise(service, endpoint); err != nil {
					t.Fatal(err)
				}
			}
			testwait.For(t, "the client sees the URL", func() bool {
				e, err := client.Cluster.Lookup("server", unicast.ServiceRep)
				return err == nil && !e.IsSP()
			})

			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			err := client.Mail.Send(ctx, "server", "topic", nil)
			if !errors.As(err, new(*sp.URLError)) || !strings.Contains(err.Error(), "as its messaging endpoint") {
				t.Errorf("Send returned %v, want a URLError about the messaging endpoint", err)
			}

			req, err := sp.FollowRequester(client.Cluster, "prices", sp.Config{})
			if err != nil {
				t.Fatal(err)
			}
			defer req.Close()
			testwait.For(t, "a request fails with the reason", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
				defer cancel()
				_, err := req.Request(ctx, nil)
				return err != nil && strings.Contains(err.Error(), "for another protocol")
			})
		})
	}
}
