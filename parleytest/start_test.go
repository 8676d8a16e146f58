package parleytest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// launch simulates a service that waits one second before it starts its node, and another before it joins. The returned
// channel receives the error from Start or Run.
func launch(cfg parley.Config) <-chan error {
	result := make(chan error, 1)
	go func() {
		time.Sleep(time.Second)
		node, err := parley.Start(cfg)
		if err == nil {
			time.Sleep(time.Second)
			err = node.Run(context.Background(), nil)
		}
		result <- err
	}()
	return result
}

func wantStatus(t *testing.T, viewer *cluster.Node, name string, want cluster.Status) {
	t.Helper()
	if m, listed := viewer.Member(name); !listed || m.Status != want {
		t.Fatalf("%s lists %s as %q, want %q", viewer.Name(), name, m.Status, want)
	}
}

func TestNodesThatAServiceStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		launch(c.Config(parley.Config{Name: "a"})) // this node runs until the test's cleanup stops it
		result := launch(c.Config(parley.Config{Name: "b"}))
		c.Converge()
		a := c.Node("a").Cluster
		wantStatus(t, a, "b", cluster.Alive)

		c.Kill("b")
		<-result
		c.Converge()
		wantStatus(t, a, "b", cluster.Failed)

		result = launch(c.Config(parley.Config{Name: "b"}))
		c.Converge()
		wantStatus(t, a, "b", cluster.Alive)

		c.Stop("b")
		if err := <-result; err != nil {
			t.Error(err)
		}
		c.Converge()
		wantStatus(t, a, "b", cluster.Left)
	})
}

func TestKillBeforeTheServiceStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		result := launch(c.Config(parley.Config{Name: "a"}))
		c.Kill("a")
		if <-result == nil {
			t.Error("the service started after it was killed, want an error")
		}
	})
}

func TestConvergeIgnoresNodesThatNeverJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.Config(parley.Config{Name: "unstarted"})
		if _, err := parley.Start(c.Config(parley.Config{Name: "hidden"})); err != nil {
			t.Fatal(err)
		}
		a := c.Start(parley.Config{Name: "a"})
		c.Start(parley.Config{Name: "b"})
		c.Kill("b")
		c.Converge()
		wantStatus(t, a.Cluster, "b", cluster.Failed)
	})
}

func TestMessengerOfBareNodeIsSimulated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		echo := unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) { return m.Body, nil })
		c.Start(parley.Config{Name: "whole", Handler: echo})
		mail, err := unicast.Listen(c.StartBare(cluster.Config{Name: "bare"}), echo, unicast.Config{})
		if err != nil {
			t.Fatal(err)
		}
		defer mail.Close()
		if err := c.Node("whole").Cluster.WaitForNode(t.Context(), "bare", unicast.ServiceRep); err != nil {
			t.Fatal(err)
		}
		if err := c.Node("whole").Mail.Send(t.Context(), "bare", "echo", nil); err != nil {
			t.Fatal(err)
		}
		c.Cut("bare")
		c.Converge()
		if err := mail.Send(t.Context(), "whole", "echo", nil); !errors.Is(err, cluster.ErrFailed) {
			t.Errorf("Send across the partition: got %v, want ErrFailed", err)
		}
	})
}

func TestBareNodes(t *testing.T) {
	for name, newCluster := range map[string]func(testing.TB) *parleytest.Cluster{"open": parleytest.New, "secured": parleytest.NewSecured} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				a := c.StartBare(cluster.Config{Name: "a"})
				c.Start(parley.Config{Name: "whole"})
				wantStatus(t, a, "whole", cluster.Alive)
				for want, end := range map[cluster.Status]func(string){cluster.Failed: c.Kill, cluster.Left: c.Stop} {
					b, err := cluster.Start(c.BareConfig(cluster.Config{Name: "b"}))
					if err != nil {
						t.Fatal(err)
					}
					c.Adopt(b)
					c.Converge()
					wantStatus(t, a, "b", cluster.Alive)
					end("b")
					<-b.Done()
					c.Converge()
					wantStatus(t, a, "b", want)
				}
			})
		})
	}
}

func TestConvergeDoesNotWaitForOffersThatANodeIgnores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.Start(parley.Config{Name: "strict"})
		trusting := c.Start(parley.Config{Name: "trusting", Cluster: cluster.Config{EndpointDomains: []string{"example.com"}}})
		server := c.Start(parley.Config{Name: "server"})
		for service, endpoint := range map[string]string{"web": "https://api.example.com", "feed": "tcp://192.0.2.1:9000"} {
			if err := server.Cluster.Advertise(service, endpoint); err != nil {
				t.Fatal(err)
			}
		}
		c.Converge()
		if _, err := trusting.Cluster.Lookup("server", "web"); err != nil {
			t.Error(err)
		}
	})
}
