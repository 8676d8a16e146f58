package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// Each agent has a gateway on its own loopback. A call there costs far less CPU than a command.
const (
	gatewayAddress = "127.0.0.1:8080"
	gatewayToken   = "only-inside-the-laboratory"

	sendTimeout = 20 * time.Second
	sendEvery   = 100 * time.Millisecond
)

// send has the agent of one host send a message to that of another, and waits for the acknowledgement.
// Unlike the bed's other methods it may be called concurrently, and returns its error.
func (b *bed) send(from, to int) error {
	var conn net.Conn
	err := b.hosts[from].do(func() (err error) {
		conn, err = net.DialTimeout("tcp", gatewayAddress, sendTimeout)
		return err
	})
	if err != nil {
		return err
	}
	defer conn.Close() // the end of the bed kills the agent, which ends the wait below

	url := fmt.Sprintf("http://%s/v1/nodes/%s/send?timeout=%v", gatewayAddress, hostNames[to], sendTimeout)
	request, err := http.NewRequest(http.MethodPost, url, strings.NewReader("hello"))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+gatewayToken)
	if err := request.Write(conn); err != nil {
		return err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), request)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("send from %s to %s: %s", hostNames[from], hostNames[to], body)
	}
	return err
}

// awaitAnswer sends until a message is acknowledged.
func (b *bed) awaitAnswer(from, to int) {
	b.until("wait for an answer from "+hostNames[to], func() bool { return b.send(from, to) == nil })
}

// measureGap begins a send every sendEvery, whether or not earlier ones are answered, until span has passed and
// the latest answer is to a message of the last second. It returns the longest time without an answer.
func (b *bed) measureGap(from, to int, span time.Duration) result {
	var (
		wg sync.WaitGroup
		mu sync.Mutex
		r  result
	)
	began := time.Now()
	lastAnswer, newestAnswered := began, time.Time{}
	over := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return time.Since(began) > span && time.Since(newestAnswered) < time.Second+5*b.link.rtt
	}
	for b.err == nil && !over() {
		wg.Go(func() {
			sent := time.Now()
			err := b.send(from, to)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				r.lost++
				r.firstLoss = firstError([]error{r.firstLoss, err})
				return
			}
			r.took = max(r.took, time.Since(lastAnswer))
			lastAnswer = time.Now()
			if sent.After(newestAnswered) {
				newestAnswered = sent
			}
		})
		b.sleep("wait for answers", sendEvery)
	}
	wg.Wait()
	return r
}
