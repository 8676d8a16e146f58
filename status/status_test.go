package status

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/fuzzing"
)

func TestEveryMemberIsCheckedEquallyOften(t *testing.T) {
	members := make([]cluster.Member, 100)
	for i := range members {
		members[i] = cluster.Member{Name: fmt.Sprintf("node%03d", i), Status: cluster.Alive}
	}
	checked := make(map[string]int)
	for _, self := range members {
		for _, m := range choose(members, self.Name, cluster.Alive, maxAlive) {
			checked[m.Name]++
		}
	}
	for _, m := range members {
		if checked[m.Name] != maxAlive {
			t.Errorf("%s is checked by %d nodes", m.Name, checked[m.Name])
		}
	}
}

func TestUnheardTopicsAreBounded(t *testing.T) {
	var r Reporter
	for i := range 1000 {
		r.NoListener("node1", fmt.Sprint("once", i))
		r.NoListener("node1", "often")
	}
	if all := r.recentUnheard(); len(all) != maxUnheard || all[maxUnheard-1].Messages != 1000 {
		t.Errorf("%v", all)
	}
}

func FuzzReport(f *testing.F) {
	fuzzing.Add(f, []byte(`{"version":"v1.0.0","begun":"2026-01-02T03:04:05Z","links":[{"peer":"a","instance":"7","udp":"open"}],"later":1}`))
	fuzzing.Add(f, []byte(`{"begun":"2026-01-02T03:04:05+24:00"}`))
	fuzzing.Add(f, []byte(`null`))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := parseReport(b)
		if err != nil {
			return
		}
		if _, err := json.Marshal(Answer{Report: r}); err != nil || len(r.Links) > maxList {
			t.Fatalf("accepted %d links: %v", len(r.Links), err)
		}
	})
}
