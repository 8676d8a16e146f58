package doctor

import (
	"flag"
	"os"
	"path/filepath"

	"github.com/parley-mesh/parley/internal/testutil/browsertest"
)

// browser drives the live page in Chromium.
type browser struct{ *browsertest.Browser }

type object = browsertest.Object

func (b *browser) press(key string, code int, text string) {
	b.Call("Input.dispatchKeyEvent", object{"type": "keyDown", "key": key, "windowsVirtualKeyCode": code, "text": text})
	b.Call("Input.dispatchKeyEvent", object{"type": "keyUp", "key": key, "windowsVirtualKeyCode": code})
}

var pictures = flag.String("pictures", "", "a directory for screenshots of the live page")

// checkLayout checks the page on a dark phone screen and a light desktop screen.
func (b *browser) checkLayout(state string) {
	b.Helper()
	for _, screen := range []struct {
		width, height      int
		scheme, background string
	}{{375, 1700, "dark", "rgb(16, 22, 28)"}, {1280, 1150, "light", "rgb(255, 255, 255)"}} {
		b.Call("Emulation.setDeviceMetricsOverride", object{"width": screen.width, "height": screen.height, "deviceScaleFactor": 1, "mobile": false})
		b.Call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": screen.scheme}}})
		if over := b.Eval("dispatchEvent(new Event('resize')), document.documentElement.scrollWidth - innerWidth"); over != 0.0 {
			b.Errorf("%s is %v pixels wider than %d", state, over, screen.width)
		}
		if got := b.Eval("getComputedStyle(document.body).backgroundColor"); got != screen.background {
			b.Errorf("the %s background is %v, want %s", screen.scheme, got, screen.background)
		}
		if dir := *pictures; dir != "" {
			b.Check(os.WriteFile(filepath.Join(dir, state+"-"+screen.scheme+".png"), b.Call("Page.captureScreenshot", object{}).Data, 0o644))
		}
	}
}
