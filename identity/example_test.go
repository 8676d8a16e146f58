package identity_test

import (
	"errors"
	"fmt"
	"log"

	"github.com/parley-mesh/parley/identity"
)

// One node signs a message, and another verifies it.
func Example() {
	dirs, cleanUp := issue(map[string]map[string]string{"node1": {"role": "web"}, "node2": nil}) // as "parley ca issue" does
	defer cleanUp()
	node1, err := identity.Load(dirs["node1"])
	if err != nil {
		log.Fatal(err)
	}
	node2, err := identity.Load(dirs["node2"])
	if err != nil {
		log.Fatal(err)
	}

	seal, err := node1.Seal("order", []byte("three apples"))
	if err != nil {
		log.Fatal(err)
	}
	signer, err := node2.Open(seal, "order", []byte("three apples"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("signed by", signer.Name, "with role", signer.Tags["role"])

	_, err = node2.Open(seal, "order", []byte("thirty apples"))
	fmt.Println("modified message rejected:", errors.Is(err, identity.ErrSignature))
	// Output:
	// signed by node1 with role web
	// modified message rejected: true
}
