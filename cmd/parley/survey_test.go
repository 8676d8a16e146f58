//go:build integration && unix

package main

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
)

// A survey prints the answers and then the missing respondents, and returns as early as it can.
func TestSurvey(t *testing.T) {
	h := newHost(t)
	h.pair()
	h.fails(7, []string{"no node offers", "parley sp respondent"}, "survey", "--agent", "node1", "load", "how much?")
	h.start("", "sp", "respondent", "--agent", "node1", "--listen", "load", "--exec", "echo -n mine").awaitStderr("offering load")
	two := h.start("", "sp", "respondent", "--agent", "node2", "--listen", "load", "--exec", "sed s/how/so/")
	two.awaitStderr("offering load")
	eventually(t, "both answer", func() bool {
		got := h.do("survey", "--agent", "node1", "load", "how much?", "--timeout", "20s")
		return got.code == 0 && (got.out == "node1 \"mine\"\nnode2 \"so much?\"\n" || got.out == "node2 \"so much?\"\nnode1 \"mine\"\n")
	})
	// Replace node2's respondent with one that does not answer in time.
	two.kill()
	eventually(t, "its name is withdrawn", func() bool {
		return h.do("survey", "--agent", "node1", "load", "x", "--timeout", "20s").out == "node1 \"mine\"\n"
	})
	h.start("", "sp", "respondent", "--agent", "node2", "--listen", "load", "--exec", "sleep 1000").awaitStderr("offering load")
	eventually(t, "node2 is missing", func() bool {
		got := h.do("survey", "--agent", "node1", "load", "x", "--timeout", "1s")
		return got.code == 6 && got.out == "node1 \"mine\"\n" &&
			got.err == "node2 is missing: no answer within 1s\n"+
				"parley: survey of \"load\": 1 of 2 respondents did not answer; \"parley members\" lists the live nodes\n"
	})
	var answer, missing struct{ Node, Body, Error string }
	eventually(t, "the same in JSON", func() bool {
		lines := json.NewDecoder(strings.NewReader(h.do("survey", "--agent", "node1", "load", "x", "--timeout", "1s", "--json").out))
		return errors.Join(lines.Decode(&answer), lines.Decode(&missing)) == nil &&
			answer.Node == "node1" && answer.Body == "mine" && missing.Node == "node2" && missing.Error != ""
	})
	h.fails(1, []string{"is not a valid name"}, "survey", "--agent", "node1", "no/name", "x")
	h.fails(2, nil, "survey", "--agent", "nobody", "load", "x")
}
