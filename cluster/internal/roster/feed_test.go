package roster

import "testing"

func TestSubscribersRunSynchronouslyAndInOrder(t *testing.T) {
	var feed Feed[string]
	got := ""
	feed.Publish("unheard")
	feed.Subscribe(func(event string) { got += "1" + event })
	feed.Subscribe(func(event string) { got += "2" + event })
	feed.Publish("a")
	feed.Publish("b")
	if want := "1a2a1b2b"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
