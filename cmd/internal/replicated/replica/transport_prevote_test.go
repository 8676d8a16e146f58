package replica

import (
	"bytes"
	"io"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/codec"
)

// test/released checks this exchange with a real 7218594 server.
func TestPreVoteIsGrantedWithoutReachingRaft(t *testing.T) {
	request, err := codec.Msgpack{}.Marshal(map[string]any{
		"ProtocolVersion": 3, "ID": []byte("b/1"), "Addr": []byte("b/1"), "Term": 7, "LastLogIndex": 20, "LastLogTerm": 6,
	})
	must(t, err)
	request = slices.Insert(request, 0, rpcPreVote)
	for _, chunkSize := range []int{1, 10, len(request)} {
		synctest.Test(t, func(t *testing.T) {
			s, peer := newPipeStream(t)
			forRaft := make(chan []byte)
			go func() {
				all, _ := io.ReadAll(s)
				forRaft <- all
			}()

			for range 2 {
				for chunk := range slices.Chunk(request, chunkSize) {
					_, err := peer.Write(chunk)
					must(t, err)
				}
				const want = "\xa0\x82\xa7Granted\xc3\xa4Term\x07"
				got := make([]byte, 100)
				if n, err := peer.Read(got); string(got[:n]) != want {
					t.Errorf("got the response %q, %v; want %q", got[:n], err, want)
				}
			}

			other := []byte{0, rpcPreVote} // only the first byte of a request is its type
			for chunk := range slices.Chunk(other, 1) {
				_, err := peer.Write(chunk)
				must(t, err)
			}
			must(t, peer.Close())
			if got := <-forRaft; !slices.Equal(got, other) {
				t.Errorf("Raft received %v, want %v", got, other)
			}
		})
	}
}

func TestMalformedPreVoteIsNotGranted(t *testing.T) {
	for size, want := range map[int]error{10: io.EOF, maxPreVoteBytes: errMalformedPreVote} {
		var response bytes.Buffer
		if err := grantPreVote(bytes.NewReader(make([]byte, size)), &response); err != want || response.Len() > 0 {
			t.Errorf("for %d zero bytes, got the response %q and %v, want only %v", size, &response, err, want)
		}
	}
}
