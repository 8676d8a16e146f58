package sp_test

import (
	"errors"
	"fmt"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"

	"github.com/parley-mesh/parley/sp"
)

// Ordinary mangos sockets can use service discovery by changing only their URLs.
func ExampleRegisterNames() {
	node := newDirectory("node1") // a stand-in for a *cluster.Node
	unregister, err := sp.RegisterNames("parley", node)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer unregister()

	server, err := rep.NewSocket()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer server.Close()
	if err := server.Listen("parley://resize"); err != nil { // was tcp://10.0.0.7:4000
		fmt.Println(err)
		return
	}
	go func() {
		for {
			picture, err := server.Recv()
			if err != nil || server.Send(append(picture, ", smaller"...)) != nil {
				return
			}
		}
	}()

	client, err := req.NewSocket()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Close()
	client.SetPipeEventHook(func(e mangos.PipeEvent, p mangos.Pipe) {
		if e == mangos.PipeEventAttached {
			to, err := p.GetOption(sp.OptionNode)
			fmt.Println("connected to", to, err)
		}
	})
	if err := client.Dial("parley://resize"); err != nil { // connects to all current and future providers
		fmt.Println(err)
		return
	}
	if err := client.Send([]byte("a picture")); err != nil {
		fmt.Println(err)
		return
	}
	picture, err := client.Recv()
	fmt.Println(string(picture), err)

	err = client.Dial("parley://node7/resize") // to that node only
	var nobody *sp.NoProvidersError
	fmt.Println(err, errors.As(err, &nobody))
	// Output:
	// connected to node1 <nil>
	// a picture, smaller <nil>
	// sp: dial parley://node7/resize: node7 does not offer resize as rep true
}
