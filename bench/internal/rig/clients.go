package rig

import (
	"cmp"
	"encoding/json"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// python returns the path of the interpreter itself, since a launcher such as pyenv's is slow.
var python = sync.OnceValue(func() string {
	name := cmp.Or(os.Getenv("PYTHON"), "python3")
	return strings.TrimSpace(Run(exec.Command(name, "-c", "import sys; print(sys.executable)")))
})

// Python returns the command of a script below bench. It finds this repository's client, and the user's packages.
func (r *Rig) Python(script string, args ...string) *exec.Cmd {
	cmd := r.Command(python(), append([]string{filepath.Join(r.root, "bench", script)}, args...)...)
	path := filepath.Join(r.root, "clients/python/src") + ":" + os.Getenv("PYTHONPATH")
	cmd.Env = append(cmd.Env, "HOME="+os.Getenv("HOME"), "PYTHONPATH="+path, "PYTHONPYCACHEPREFIX="+r.Path("pycache"))
	return cmd
}

// Client is a program that takes orders. It reads each as a line of JSON, ["name", arguments...], and answers with one line.
type Client struct {
	*Process
	orders  *json.Encoder
	answers *json.Decoder
}

// StartClient starts a program that takes orders.
func (r *Rig) StartClient(cmd *exec.Cmd) *Client {
	c := &Client{orders: json.NewEncoder(Must(cmd.StdinPipe())), answers: json.NewDecoder(Must(cmd.StdoutPipe()))}
	c.Process = r.Start(cmd)
	return c
}

// Do gives an order, and waits until it is carried out.
func (c *Client) Do(order ...any) { Ask[any](c, order...) }

// Ask gives c an order, and returns the answer.
func Ask[T any](c *Client, order ...any) (answer T) {
	limit := time.AfterFunc(patience, c.Stop)
	defer limit.Stop()
	err := c.orders.Encode(order)
	if err == nil {
		err = c.answers.Decode(&answer)
	}
	if err != nil {
		log.Panicf("%s has not answered %v: %v\n%s", c.cmd, order, err, c.output())
	}
	return answer
}
