package doctor

import "fmt"

func portsWithoutPrograms(e *evidence) (found []Finding) {
	nodes := make(map[string][]string)
	reasons := make(map[string]string)
	for n := range e.reporters {
		for _, port := range n.Exposed {
			if port.Down != "" {
				nodes[port.Name] = append(nodes[port.Name], n.Name)
				reasons[port.Name] = port.Down
			}
		}
	}
	for port, at := range sorted(nodes) {
		found = append(found, Finding{
			Result: Fail, Nodes: at,
			Title:   fmt.Sprintf("Nothing is listening behind the port %s of %s", name(port), names(at)),
			Why:     "Connections to it are refused, and connections to a group go to other members." + quote("The error", reasons[port]),
			Do:      "Start the program, or correct its address. To see the address, run this on that node:",
			Command: "parley info",
		})
	}
	return found
}
