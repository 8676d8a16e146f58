package session_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// useMap sends a frame for the map m, with a timeout that is long enough for any test.
func (p *peer) useMap(verb string, ref int, fields string, args ...any) {
	p.t.Helper()
	p.send(`{"type":"map_%s","ref":%d,"map":"m","timeout":%q,%s}`, verb, ref, testwait.Limit, fmt.Sprintf(fields, args...))
}

func (p *peer) set(key, value string) {
	p.t.Helper()
	p.useMap("set", 0, `"key":%q,"body":%q`, key, value)
	p.expect(frame.TypeResult)
}

// get returns the value of a key, or "".
func (p *peer) get(key string) string {
	p.t.Helper()
	p.useMap("get", 0, `"key":%q`, key)
	return string(p.expect(frame.TypeResult).Reply)
}

func (p *peer) watchEmpty(ref int) {
	p.t.Helper()
	p.useMap("watch", ref, `"prefix":""`)
	p.expect(frame.TypeAttached)
	p.expect(frame.TypeReady)
}

func jsonText(size int) string { return `"` + strings.Repeat("x", size-2) + `"` }

func TestMapFramesKeepTheirOrder(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a", "--map", "m").connect()
	const large = "18446744073709551616"
	for i := range 100 {
		p.useMap("set", 2*i, `"key":"","body":" %s%d "`, large, i)
		p.useMap("get", 2*i+1, `"key":""`)
	}
	for i := range 100 {
		p.expect(frame.TypeResult)
		if f := p.expect(frame.TypeResult); string(f.Reply) != fmt.Sprint(large, i) || f.Sync != api.SyncAlone {
			t.Fatalf("get %d: got %s with sync state %s, want the value just set and SyncAlone", i, f.Reply, f.Sync)
		}
	}
	p.set("k", "null")
	if got := p.get("k"); got != "null" {
		t.Errorf("null is read as %q", got)
	}
}

func TestInvalidMapFramesAreRejected(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a", "--map", "m").connect()
	for _, row := range []struct {
		verb, fields string
		code         api.Code
	}{
		{"set", `"key":"k","body":"text"`, api.CodeUsage},
		{"set", `"key":"k"`, api.CodeUsage},
		{"set", `"body":"1"`, api.CodeUsage},
		{"set", `"key":"k","body_base64":"Iv8i"`, api.CodeUsage},
		{"set", `"key":"k","body":"\"` + strings.Repeat("<", api.MaxMessage/5) + `\""`, api.CodeTooLarge},
		{"hold", `"key":"k","body":"1"`, api.CodeUsage},
		{"get", `"key":` + jsonText(api.MaxMapKey+3), api.CodeTooLarge},
		{"watch", `"map":"other"`, api.CodeNoMap},
	} {
		p.useMap(row.verb, 1, "%s", row.fields)
		p.expectFault(row.code, "")
	}
	p.watchEmpty(1)
}

func TestScopesHideOtherMaps(t *testing.T) {
	t.Parallel()
	p := startAgent(t, "a", "--map", "m", "--map", "salaries").connectScoped("read m salariez")
	p.send(`{"type":"maps"}`)
	if maps := p.expect(frame.TypeResult).Maps; len(maps) != 1 || maps[0].Name != "m" {
		t.Errorf("got maps %+v, want only m", maps)
	}
	p.send(`{"type":"map_get","map":"salariez","key":"k"}`)
	if why := p.expectFault(api.CodeNoMap, "").Error.Message; strings.Contains(why, "salaries") {
		t.Errorf("the fault reveals another map: %s", why)
	}
}

func TestSlowWatcherGetsTheLatestValue(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a", "--map", "m")
	writer, slow, frozen := a.connect(), a.connect(), a.connect()
	slow.watchEmpty(1)
	for ref := range 4 {
		frozen.watchEmpty(ref)
	}
	var last frame.FromAgent
	for i := range 4 { // each is a quarter of the window
		writer.set(fmt.Sprint(i), jsonText(256<<10))
		last = slow.expect(frame.TypeEntry)
	}
	for i := range 20 {
		writer.set("k", fmt.Sprint(i))
	}
	slow.sync()
	slow.answer(last, nil)
	if f := slow.expect(frame.TypeEntry); string(f.Reply) != "19" {
		t.Errorf("got %s = %s, want the latest value 19", *f.Key, f.Reply)
	}
	for seen := 0; seen < 4; {
		f := frozen.expect(frame.TypeEntry)
		if f.Seq != 0 {
			frozen.answer(f, nil)
		}
		if string(f.Reply) == "19" {
			seen++
		}
	}
}

func TestLargeValuesReachACrowd(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "a", "--map", "m")
	var p *peer
	for range 65 {
		p = a.connectWebsocket()
	}
	p.watchEmpty(1)
	value := jsonText(100 << 10)
	a.connect().set("k", value)
	if string(p.expect(frame.TypeEntry).Reply) != value || p.get("k") != value {
		t.Error("the value was corrupted in transit")
	}
}

func TestWatchEndsWithItsMapOrAgent(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "parley.toml")
	configure := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configure(`map = ["m"]`)
	a := startAgent(t, "a", "--config", path)
	control := admin.New(a.info.Socket)
	defer control.Close()
	reload := func(text string) (needRestart []string) {
		configure(text)
		result, err := control.Reload(t.Context(), api.ReloadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return result.NeedRestart
	}
	p := a.connect()
	endsWith := func(code api.Code) {
		t.Helper()
		if why := p.expect(frame.TypeEnd).Error; why == nil || why.Code != code {
			t.Errorf("the watch closed with %v, want %s", why, code)
		}
	}

	p.watchEmpty(1)
	if keys := reload(`map = ["m:1h"]`); len(keys) != 1 {
		t.Errorf("after a new map option: got NeedRestart %q, want one key", keys)
	}
	p.sync()
	reload("")
	endsWith(api.CodeNoMap)
	if keys := reload(`map = ["m", "n"]`); len(keys) != 0 {
		t.Errorf("after a new map: got NeedRestart %q, want none", keys)
	}
	p.watchEmpty(1)
	a.stop()
	endsWith(api.CodeUnreachable)
	if _, err := p.read(); err != io.EOF {
		t.Error(err)
	}
}
