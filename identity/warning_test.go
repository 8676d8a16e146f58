package identity

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/pki"
)

// withFile loads a new identity whose directory also contains the given file.
func withFile(t *testing.T, name, text string) *Identity {
	t.Helper()
	_, dirs := issueNodes(t, "shop", "node1")
	if err := os.WriteFile(filepath.Join(dirs["node1"], name), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return load(t, dirs["node1"])
}

func TestMisspelledRulesStillReserveNames(t *testing.T) {
	worker, guest := &Peer{Name: "worker-1"}, &Peer{Name: "guest"}
	for written, meant := range map[string]string{
		"payments,billing":          "payments billing",
		"payments, billing":         "payments billing",
		"payments , billing":        "payments billing",
		"@payments,@billing":        "payments billing",
		"payments;billing":          "payments billing",
		`"payments"`:                "payments",
		"“payments”":                "payments",
		`["payments", "billing"]`:   "payments billing",
		"^(payments|billing)$":      "payments billing",
		"pay\u200bments":            "payments",
		"payments // the bank":      "payments",
		"group:payments":            "payments",
		"pay.>":                     "pay.eu",
		"pay.#":                     "pay.eu",
		"pay[0-9]":                  "pay1",
		"pay-{eu,us}":               "pay-eu pay-us",
		"role=web,db":               "role=web role=db",
		`role="web"`:                "role=web",
		"role = web":                "role=web",
		"role= web":                 "role=web",
		"role:web":                  "role=web",
		"tag:role=web":              "role=web",
		"payments,role=web,zone=eu": "payments role=web zone=eu",
	} {
		for kind, may := range map[string]func(*Identity, *Peer, string) bool{"enter": (*Identity).MayEnter, "offer": (*Identity).MayOffer} {
			id := withFile(t, pki.FilePolicy, "# ours\nnode:worker-* "+kind+" "+written+"\n")
			for name := range strings.FieldsSeq(meant) {
				if may(id, guest, name) || !may(id, worker, name) {
					t.Errorf("%s %s does not reserve %s for the workers", kind, written, name)
				}
			}
			if !may(id, guest, "other") {
				t.Errorf("%s %s reserves an unrelated name", kind, written)
			}
			if w := id.Warnings(); len(w) == 0 || w[0].Problem != "line 2 of the policy has a malformed name after "+kind {
				t.Errorf("%s %s: got warnings %q, want one about a malformed name on line 2", kind, written, w)
			}
		}
	}
}

// Nodes must agree on what a policy allows, whichever version of Go built them.
func TestPolicyIgnoresCharactersNewerThanUnicode15(t *testing.T) {
	id := withFile(t, pki.FilePolicy, "node:worker-* enter pay\U0001FAE9ments")
	guest := &Peer{Name: "guest"}
	if id.MayEnter(guest, "@payments") {
		t.Error("the rule does not reserve @payments")
	}
	if !id.MayEnter(guest, "@payroll") {
		t.Error("the rule reserves @payroll, which earlier releases leave open")
	}
}

func TestMisplacedEnterStillReserves(t *testing.T) {
	for policy, group := range map[string]string{
		"node:worker-* send enter payments":               "@payments",
		"node:* send *node:worker-* enter payments":       "@payments",
		"node:worker-* enter group/payments":              "@payments",
		"node:worker-* offer prices enter payments":       "@payments",
		"node:worker-* enter >":                           "@payments",
		`node:worker-* enter "team=site reliability"`:     "@team=site reliability",
		"node:* send *  node:worker-* enter a,payments #": "@payments",
	} {
		id := withFile(t, pki.FilePolicy, policy)
		if id.MayEnter(&Peer{Name: "guest"}, group) || !id.MayEnter(&Peer{Name: "worker-1"}, group) || len(id.Warnings()) == 0 {
			t.Errorf("%q does not reserve %s with a warning: %q", policy, group, id.Warnings())
		}
	}
}

func TestOfferRuleWithRoleSuffixReservesName(t *testing.T) {
	id := withFile(t, pki.FilePolicy, "node:bank offer payments/rep")
	if id.MayOffer(&Peer{Name: "guest"}, "payments") || len(id.Warnings()) != 1 {
		t.Errorf("want payments to be reserved, with one warning; got warnings %q", id.Warnings())
	}
}

func TestInferredRulesGrantNoAccess(t *testing.T) {
	id := withFile(t, pki.FilePolicy, "node:bank enter payments\nnode:guest enter >\nnode:guest send a,b\n")
	guest := &Peer{Name: "guest"}
	if id.MayEnter(guest, "@payments") || id.Allows(guest, "send", "a") || !id.Allows(guest, "send", "a,b") {
		t.Error("a misspelled line changed what the literal policy allows")
	}
}

func TestSuspiciousTopicsCauseWarnings(t *testing.T) {
	for _, word := range []string{"orders.*,invoices", `"invoices"`, "orders.>", "orders.#", "home/+/temp", "@payments", "in\u200bvoices"} {
		w := withFile(t, pki.FilePolicy, "node:* send "+word).Warnings()
		if len(w) != 1 || !strings.HasPrefix(w[0].Problem, "line 1 of the policy") || strings.Contains(w[0].Problem, word) {
			t.Errorf("%s: got warnings %q, want one that refers to line 1 without quoting the topic", word, w)
		}
	}
	const correct = "\ufeff# a, b.#\r\nnode:web-* send,request orders.* c++ größe $keys offer# all\r\ntag:role=admin * *\r\n" +
		"node:bank-* offer,sp payments eu/pay*\r\nnode:w-* enter @workers role=web url=http://x app/* *\r\n"
	if w := withFile(t, pki.FilePolicy, correct).Warnings(); len(w) > 0 {
		t.Errorf("got warnings %q for a correct policy, want none", w)
	}
}

func TestLinesThatEndWithCR(t *testing.T) {
	if withFile(t, pki.FilePolicy, "# ours\rnode:worker-* enter payments\r").MayEnter(&Peer{Name: "guest"}, "@payments") {
		t.Error("the rule after a CR-terminated comment was ignored")
	}
	if n, _ := withFile(t, pki.FileRevoked, "# lost\rnode:node3\r").Revocations(); n != 1 {
		t.Error("the revocation after a CR-terminated comment was ignored")
	}
	if w := withFile(t, pki.FileRevoked, "# lost\rnode3\r").Warnings(); len(w) != 1 || !strings.Contains(w[0].Detail, "line 2") {
		t.Errorf("malformed entry after a CR: got warnings %q, want one about line 2", w)
	}
}

func TestWarningsFollowReload(t *testing.T) {
	id := withFile(t, "policy.txt", "node:a send *\n")
	expect := func(problem string) {
		t.Helper()
		_, _ = id.Reload()
		if w := id.Warnings(); problem == "" && len(w) > 0 || problem != "" && (len(w) != 1 || !strings.Contains(w[0].Problem, problem)) {
			t.Errorf("want %q, got %q", problem, w)
		}
	}
	rename := func(from, to string) {
		t.Helper()
		if err := os.Rename(filepath.Join(id.Dir(), from), filepath.Join(id.Dir(), to)); err != nil {
			t.Fatal(err)
		}
	}
	expect("policy.txt is ignored")
	rename("policy.txt", pki.FilePolicy)
	expect("")
	rename(pki.FilePolicy, "away")
	expect("cannot reload the identity")
	rename("away", pki.FilePolicy)
	expect("")
}

func TestLinkToAMissingFile(t *testing.T) {
	for _, name := range []string{pki.FilePolicy, pki.FileRevoked} {
		dir := withFile(t, "other", "").Dir()
		if err := os.Symlink("unmounted", filepath.Join(dir, name)); err != nil {
			t.Skip(err)
		}
		id, err := Load(dir)
		if err != nil {
			t.Fatal(err)
		}
		if w := id.Warnings(); len(w) != 1 || !strings.HasPrefix(w[0].Problem, name+" is a link") || !strings.Contains(w[0].Detail, "unmounted") {
			t.Errorf("%s: got warnings %q, want one about the broken link", name, w)
		}
	}
}

func TestRevocationDigestIgnoresFormatting(t *testing.T) {
	digest := func(text string) string {
		_, d := withFile(t, pki.FileRevoked, text).Revocations()
		return d
	}
	list := digest("node:a\nserial:4f\n")
	if digest("# lost\r\nserial:004F\r\nnode:a # twice\nnode:a") != list {
		t.Error("equivalent lists have different digests")
	}
	if digest("node:4f\nserial:a\n") == list || digest("node:a\n") == list {
		t.Error("different lists have the same digest")
	}
	if _, none := withFile(t, "other", "").Revocations(); none == "" || none != digest("# nobody\n") {
		t.Error("a missing file and a file without entries must have the same non-empty digest")
	}
}

func TestCapitalizedPolicyFileCausesWarning(t *testing.T) {
	id := withFile(t, "Policy", "node:a send *\n")
	if _, err := os.Stat(filepath.Join(id.Dir(), pki.FilePolicy)); err == nil {
		t.Skip("this file system ignores case")
	}
	if w := id.Warnings(); len(w) != 1 || !strings.HasPrefix(w[0].Problem, "Policy is ignored") {
		t.Errorf("got warnings %q, want one that Policy is ignored", w)
	}
}
