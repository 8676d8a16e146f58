package server

import (
	"encoding/binary"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// A link of 250 kbit/s transfers slowChunk bytes per slowInterval.
const (
	slowChunk    = 3125
	slowInterval = 100 * time.Millisecond
)

// writeSlowly writes a long websocket message of the given kind at that rate, masked with zeros.
func writeSlowly(t *testing.T, c net.Conn, kind byte, text string) {
	head := binary.BigEndian.AppendUint64([]byte{0x80 | kind, 0x80 | 127}, uint64(len(text)))
	for piece := range slices.Chunk(append(append(head, 0, 0, 0, 0), text...), slowChunk) {
		time.Sleep(slowInterval)
		if _, err := c.Write(piece); err != nil {
			t.Fatal(err)
		}
	}
}

// On this link the largest request and its reply each take half a minute, which exceeds every websocket timeout.
func TestWebsocketOnLowBandwidthLink(t *testing.T) {
	const text, bytes = 1, 2
	for _, kind := range []byte{text, bytes} {
		synctest.Test(t, func(t *testing.T) {
			a := newFakeAgent()
			body := strings.Repeat("x", api.MaxMessage)
			a.reply = []byte(body)
			g, c := simulate(t, a, openWebsocket)
			readSome(c)
			writeSlowly(t, c, kind, `{"type":"request","node":"n","body":"`+body+`"}`+"\n")
			for got, piece := 0, make([]byte, slowChunk); got < len(body); {
				n, err := c.Read(piece)
				if err != nil {
					t.Fatalf("kind %d, after %d bytes: %v", kind, got, err)
				}
				got += n
				time.Sleep(slowInterval * time.Duration(n) / slowChunk)
			}
			if cut := g.Stats().StreamsCutOff; cut > 0 {
				t.Errorf("kind %d: got %d streams cut off, want 0", kind, cut)
			}
		})
	}
}

// Behind a proxy with large buffers, the gateway may see no reads for a long time although the client is reading.
func TestWebsocketThatWritesIsNotCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, c := simulate(t, newFakeAgent(), openWebsocket)
		readSome(c)
		for range 20 {
			writeFrame(c, `{"type":"hello"}`)
			time.Sleep(15 * time.Second)
		}
		if cut := g.Stats().StreamsCutOff; cut > 0 {
			t.Fatal("the websocket was cut off while its client was writing")
		}
		time.Sleep(time.Minute)
		if s := g.Stats(); s.StreamsCutOff != 1 || s.Streams != 0 {
			t.Errorf("after a minute of silence: got %+v, want 1 stream cut off and none open", s)
		}
	})
}
