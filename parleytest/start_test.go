package parleytest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
)

// launch runs a service that takes its time to start and to join, and returns the result of its Run.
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
		launch(c.Config(parley.Config{Name: "a"})) // it ends with the test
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
			t.Error("a killed service has started")
		}
	})
}

func TestConvergeGoesOnWithoutNodesThatNeverJoin(t *testing.T) {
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
