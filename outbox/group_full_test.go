package outbox_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
)

func TestGroupIsServedFromAFullDisk(t *testing.T) {
	disk := outbox.SmallDisk(t, "16m")
	synctest.Test(t, func(t *testing.T) {
		f := &farm{Cluster: parleytest.New(t), t: t, dir: t.TempDir()}
		cfg := f.config("front")
		cfg.DataDir = filepath.Join(disk, "front")
		front := f.Start(cfg)
		f.front = front.Outbox
		const jobs = 60
		for i := range jobs {
			f.put("@workers", "job", fmt.Sprint(i, strings.Repeat("x", 30_000)), outbox.Options{Once: true})
		}
		if err := front.Close(); err != nil {
			t.Fatal(err)
		}
		outbox.Fill(t, disk)
		f.front = f.Start(cfg).Outbox
		f.worker("w1", 32, takes(time.Second))
		f.flush(10 * time.Minute)
		if s := f.front.Stats(); s.Delivered != jobs || len(f.runs) != jobs {
			t.Errorf("%d runs; %+v", len(f.runs), s)
		}
	})
}
