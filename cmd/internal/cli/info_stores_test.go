package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestInfoShowsStoreFaults(t *testing.T) {
	const stats = `{"outbox": {"write_error": "it is damaged", "remedy": "restart"}, "shared_outbox": {"write_error": "EIO"},
		"inbox": {"disabled": "it was removed", "remedy": "restore it"}}`
	var info api.Info
	if err := json.Unmarshal([]byte(stats), &info.Stats); err != nil {
		t.Fatal(err)
	}
	rows := fmt.Sprint(infoRows(info))
	for _, want := range []string{"it is damaged; restart", "writes are failing: EIO", "disabled: it was removed; restore it"} {
		if !strings.Contains(rows, want) {
			t.Errorf("%q is missing from %s", want, rows)
		}
	}
}
